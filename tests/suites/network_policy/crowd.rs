//! Many pods that wait for their policies at the same time.
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Barrier, mpsc};
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::{Context, ensure};
use lab::failure::ensure_fails_with;
use lab::inspect::sh;
use lab::overlay::Placed;
use lab::{Pod, Result, wait};
use serde_json::json;

use crate::network_policy::TIMEOUT;
use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::{API_SERVER, Testbed, connect, policy};

const DELAY: Duration = Duration::from_secs(2);
const SLOW_API_SERVER: &str = "192.0.1.1:8001";
/// That of kubelet.
const SANDBOX_TIMEOUT: Duration = Duration::from_secs(240);
const PORT: u16 = 80;

/// The daemon exits, the next one is killed, and the API server reports the pods only to the third
/// one.
pub fn waiting_pods_start_after_a_restart_of_the_daemon() -> Result {
    const COUNT: usize = 4;
    let mut testbed = Testbed::new()?;
    let server = isolated_server(&testbed)?;
    let _service = testbed.serve(&server, &[PORT])?;
    let pods = sandboxes(&testbed, COUNT)?;
    thread::scope(|scope| {
        let adds = scope.spawn(|| add_all(&pods));
        wait_for_requests(&testbed, COUNT)?;
        testbed.members[0].stop(false)?;
        testbed.members[0].start()?;
        wait_for_requests(&testbed, COUNT)?;
        testbed.members[0].stop(true)?;
        report(&testbed, &pods);
        testbed.members[0].start()?;
        adds.join().unwrap()
    })?;
    expect_policies(&pods, &server)
}

/// As many pods as fit into the node's CIDR, on a node without a bridge. The second time, the
/// daemon has just been started again.
pub fn full_node_starts_behind_a_slow_api_server() -> Result {
    const COUNT: usize = 250;
    for has_restarted in [false, true] {
        let mut testbed = Testbed::new()?;
        let server = isolated_server(&testbed)?;
        let _service = testbed.serve(&server, &[PORT])?;
        let pods = sandboxes(&testbed, COUNT)?;
        delay_api_server(&testbed)?;
        testbed.members[0].stop(false)?;
        let redirect = format!("sed -i s/{API_SERVER}/{SLOW_API_SERVER}/ /etc/heddle/kubeconfig");
        sh(testbed.members[0].node.space(), &redirect)?;
        testbed.members[0].start()?;
        if !has_restarted {
            testbed.members[0].wait_ready(1)?;
            testbed.wait_until_applied()?;
        }
        let start = Instant::now();
        report(&testbed, &pods);
        add_all(&pods).with_context(|| testbed.members[0].log())?;
        lab::soak::print(&format!("{COUNT} pods in {:.1?}", start.elapsed()));
        expect_policies(&pods, &server)?;
    }
    Ok(())
}

pub fn failed_add_names_its_cause() -> Result {
    let mut testbed = Testbed::new()?;
    let pods = sandboxes(&testbed, 2)?;
    ensure_fails_with(add(&pods[0]), "the API server has not reported this pod")?;
    testbed.members[0].stop(true)?;
    ensure_fails_with(add(&pods[1]), "no daemon answers")
}

/// A pod on the second node. Of the first node's pods, only those with `app=client` may connect to
/// it.
fn isolated_server(testbed: &Testbed) -> Result<Placed> {
    let server = testbed.add(1, "server", "app=server")?;
    let app = |name| json!({"matchLabels": {"app": name}});
    let to_server = json!([{"to": [{"podSelector": app("server")}]}]);
    for (name, egress) in [("client", to_server), ("closed", json!([]))] {
        let spec = json!({"podSelector": app(name), "policyTypes": ["Egress"], "egress": egress});
        testbed.objects.set("networkpolicies", policy(name, &spec));
    }
    testbed.wait_until_applied()?;
    Ok(server)
}

/// Namespaces on the first node, whose names begin with their labels.
fn sandboxes(testbed: &Testbed, count: usize) -> Result<Vec<Pod>> {
    let node = &testbed.members[0].node;
    let name = |number: usize| format!("{}-{number}", ["client", "closed"][number % 2]);
    (0..count).map(|number| node.pod(&name(number))).collect()
}

fn label(pod: &Pod) -> &str {
    pod.name().split('-').next().unwrap()
}

fn report(testbed: &Testbed, pods: &[Pod]) {
    for pod in pods {
        let name = pod.name();
        let metadata = json!({"name": name, "namespace": "default", "uid": name, "labels": {"app": label(pod)}});
        let object = json!({"metadata": metadata, "spec": {"nodeName": "n1"}, "status": {"phase": "Pending"}});
        testbed.objects.set("pods", object);
    }
}

fn add(pod: &Pod) -> Result {
    let mut command = pod.cnitool("add", "heddle");
    command.env(
        "CNI_ARGS",
        format!("IgnoreUnknown=1;K8S_POD_UID={}", pod.name()),
    );
    command.deadline(SANDBOX_TIMEOUT).ok().map(drop)
}

/// One attempt for each pod, all at once.
fn add_all(pods: &[Pod]) -> Result {
    let all = Barrier::new(pods.len());
    let add = &|pod| {
        all.wait();
        add(pod)
    };
    let errors: Vec<_> = thread::scope(|scope| {
        let threads = Vec::from_iter(pods.iter().map(|pod| scope.spawn(move || add(pod))));
        let results = threads.into_iter().map(|thread| thread.join().unwrap());
        results.filter_map(Result::err).collect()
    });
    let messages = Vec::from_iter(errors.iter().map(ToString::to_string));
    ensure!(errors.is_empty(), "{}", messages.join("\n"));
    Ok(())
}

fn wait_for_requests(testbed: &Testbed, count: usize) -> Result {
    wait::until(TIMEOUT, "waiting plugins", || {
        let script = "grep -c /run/heddle/heddle /proc/net/unix";
        let sockets: usize = sh(testbed.members[0].node.space(), script)?
            .trim()
            .parse()?;
        // One of the sockets listens.
        ensure!(sockets > count, "{sockets} sockets");
        Ok(())
    })
}

fn expect_policies(pods: &[Pod], server: &Placed) -> Result {
    for pod in pods {
        let expected = match label(pod) {
            "client" => Outcome::Connected,
            _ => Outcome::Refused,
        };
        wait::until(TIMEOUT, pod.name(), || {
            let outcome = connect(pod.space(), (server.addresses[0], PORT).into())?;
            assert!(
                outcome != Outcome::Connected || outcome == expected,
                "{}",
                pod.name()
            );
            ensure!(outcome == expected, "{outcome:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Serves [`SLOW_API_SERVER`], where each response and each event arrives after [`DELAY`].
fn delay_api_server(testbed: &Testbed) -> Result {
    let space = testbed.fabric.space();
    let listener = space.run(|| TcpListener::bind(SLOW_API_SERVER))?;
    // A thread inherits the namespace of its creator.
    space.run(|| {
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                thread::spawn(move || relay(&client));
            }
        })
    });
    Ok(())
}

fn relay(client: &TcpStream) -> io::Result<()> {
    let server = TcpStream::connect(API_SERVER)?;
    let (sender, delayed) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(|| {
            io::copy(&mut &*client, &mut &server)?;
            server.shutdown(Shutdown::Both)
        });
        let mut source = &server;
        scope.spawn(move || {
            let mut buffer = vec![0; 64 << 10];
            while let Ok(length @ 1..) = source.read(&mut buffer) {
                // The receiver is gone if the client has closed the connection.
                drop(sender.send((Instant::now() + DELAY, buffer[..length].to_vec())));
            }
        });
        for (due, bytes) in delayed {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            (&*client).write_all(&bytes)?;
        }
        client.shutdown(Shutdown::Both)
    })
}
