//! New pods: the policies apply to their first packet, also if another pod had their address
//! before.
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::thread;

use anyhow::{bail, ensure};
use lab::failure::ensure_fails_with;
use lab::inspect::sh;
use lab::overlay::Placed;
use lab::{Result, Space, soak, wait};
use serde_json::json;

use crate::network_policy::TIMEOUT;
use crate::network_policy::attempt::{self, Outcome, attempt};
use crate::network_policy::testbed::{Testbed, policy, send_all_errors};

/// Pods that exist at the same time in a range of 61 addresses.
const LIVE_PODS: usize = 30;
/// The API server reports some pods until this number of other pods has been started after their
/// end.
const LATE_REPORTS: usize = 50;
/// The discard protocol: no pod listens on this port.
const CLOSED_PORT: u16 = 9;

/// A pod whose first instruction is to connect, one after the other and many at once.
pub fn policies_apply_to_the_first_connection_of_a_pod() -> Result {
    let testbed = Testbed::new()?;
    let servers = [
        testbed.add(0, "near", "app=server")?,
        testbed.add(1, "far", "app=server")?,
    ];
    let _services = [
        testbed.serve(&servers[0], &[80])?,
        testbed.serve(&servers[1], &[80])?,
    ];
    let allowed = json!([{"to": [{"podSelector": {"matchLabels": {"app": "server"}}}]}]);
    for (label, egress) in [("client", allowed), ("closed", json!([]))] {
        let selector = json!({"matchLabels": {"app": label}});
        let spec = json!({"podSelector": selector, "policyTypes": ["Egress"], "egress": egress});
        testbed.objects.set("networkpolicies", policy(label, &spec));
    }
    testbed.wait_until_applied()?;
    // The outcomes of a new pod; `None` if they are as expected.
    let unexpected = |label: &str, number: usize| -> Result<Option<String>> {
        let pod = testbed.add(0, &format!("{label}-{number}"), &format!("app={label}"))?;
        let addresses = servers.iter().flat_map(|server| &server.addresses);
        let outcomes: Vec<_> = pod.pod.run(|| {
            let outcomes = addresses.map(|address| attempt("TCP", (*address, 80).into()));
            outcomes.collect()
        });
        testbed.stop(&pod)?;
        testbed.forget(&pod);
        let expected = match label {
            "client" => Outcome::Connected,
            _ => Outcome::Refused,
        };
        ensure!(
            label == "client" || !outcomes.contains(&Outcome::Connected),
            "{label} {number}: {outcomes:?}"
        );
        let is_expected = outcomes.iter().all(|outcome| *outcome == expected);
        Ok((!is_expected).then(|| format!("{}: {outcomes:?}", pod.pod.name())))
    };
    let (in_sequence, at_once) = if soak::is_on() {
        (1_000, 100)
    } else {
        (10, 20)
    };
    for label in ["client", "closed"] {
        let sequence = (0..in_sequence).map(|number| unexpected(label, number));
        let sequence: Vec<_> = sequence.collect::<Result<_>>()?;
        let concurrent = thread::scope(|scope| {
            let numbers = in_sequence..in_sequence + at_once;
            let unexpected = &unexpected;
            let threads = numbers.map(|number| scope.spawn(move || unexpected(label, number)));
            let threads: Vec<_> = threads.collect();
            let results = threads.into_iter().map(|thread| thread.join().unwrap());
            results.collect::<Result<Vec<_>>>()
        })?;
        for (pods, what) in [(sequence, "in sequence"), (concurrent, "at once")] {
            let count = pods.len();
            let unexpected: Vec<String> = pods.into_iter().flatten().collect();
            soak::print(&format!("{label}: {count} pods {what}, {unexpected:?}"));
            ensure!(unexpected.len() <= count / 1000, "{label}: {unexpected:?}");
        }
    }
    Ok(())
}

/// Many pods with different policies take turns with a few addresses.
pub fn reused_addresses_have_no_old_policies() -> Result {
    let testbed = Testbed::with(26, "")?;
    let (near, far) = (
        testbed.add(0, "near", "app=server")?,
        testbed.add(1, "far", "app=server")?,
    );
    for server in [&near, &far] {
        send_all_errors(server.pod.space())?;
    }
    let clients = json!([{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]);
    let server = json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": clients});
    let closed = json!({"podSelector": {"matchLabels": {"app": "closed"}}});
    for (name, spec) in [("server", server), ("closed", closed)] {
        testbed.objects.set("networkpolicies", policy(name, &spec));
    }
    testbed.wait_until_applied()?;
    let count = if soak::is_on() { 10_000 } else { 100 };
    let (mut live, mut reported) = (VecDeque::new(), VecDeque::new());
    for number in 0..count {
        let label = ["client", "other", "closed"][number % 3];
        let pod = testbed.add(0, &format!("{label}-{number}"), &format!("app={label}"))?;
        let expect = |from: &Placed, to: &Placed, expected: bool| -> Result {
            for address in &to.addresses {
                let is_reached = reaches(from.pod.space(), *address)?;
                ensure!(
                    is_reached == expected,
                    "{} to {} at {address}: {is_reached}",
                    from.pod.name(),
                    to.pod.name()
                );
            }
            Ok(())
        };
        expect(&pod, &near, label == "client")?;
        expect(&near, &pod, label != "closed")?;
        expect(&far, &pod, label != "closed")?;
        match label {
            // The other node learns the address from the API server.
            "client" => wait::until(TIMEOUT, "allowed client", || expect(&pod, &far, true))?,
            _ => expect(&pod, &far, false)?,
        }
        live.push_back((label, pod));
        if live.len() > LIVE_PODS
            && let Some((label, pod)) = live.pop_front()
        {
            testbed.stop(&pod)?;
            match label {
                "closed" => reported.push_back(pod),
                _ => testbed.forget(&pod),
            }
        }
        if reported.len() > LATE_REPORTS / 3
            && let Some(pod) = reported.pop_front()
        {
            testbed.forget(&pod);
        }
    }
    soak::print(&format!(
        "{count} pods had the results of their own policies"
    ));
    Ok(())
}

/// The addresses of pods that Kubernetes does not know are known only as long as these pods exist.
pub fn released_addresses_are_unknown_until_the_next_admission() -> Result {
    let testbed = Testbed::new()?;
    let member = &testbed.members[0];
    let expect = |pod: &Placed, is_known: bool| -> Result {
        let address = pod.addresses[0];
        let element = format!("nft get element inet heddle_policy known4 '{{ {address} }}'");
        let found = sh(member.node.space(), &element);
        if is_known {
            found.map(drop)
        } else {
            ensure_fails_with(found, "No such file or directory")
        }
    };
    let (first, second) = (member.add_pod("first")?, member.add_pod("second")?);
    expect(&second, true)?;
    member.delete_pod(&second.pod)?;
    wait::until(TIMEOUT, "unknown address", || expect(&second, false))?;
    expect(&first, true)?;
    // The next pod gets the address before the daemon has noticed the end of the previous one.
    member.delete_pod(&first.pod)?;
    let leases = "/var/lib/cni/networks/heddle";
    let reset = format!("rm {leases}/last_reserved_ip.*");
    sh(member.node.space(), &reset)?;
    thread::scope(|scope| {
        let args = "IgnoreUnknown=1;K8S_POD_UID=uid-late";
        let late = scope.spawn(|| member.add_pod_with_args("late", args));
        let lease = format!("test -e {leases}/{}", first.addresses[0]);
        wait::until(TIMEOUT, "lease of the next pod", || {
            sh(member.node.space(), &lease)
        })?;
        wait::until(TIMEOUT, "unknown address", || expect(&first, false))?;
        ensure!(
            !late.is_finished(),
            "the address was known during the admission"
        );
        let metadata = json!({"name": "late", "namespace": "default", "uid": "uid-late"});
        let object = json!({"metadata": metadata, "spec": {"nodeName": "n1"}});
        testbed.objects.set("pods", object);
        expect(&late.join().unwrap()?, true)
    })
}

/// Whether a datagram to a closed port arrives: the pod responds with another error than the
/// policies.
fn reaches(from: &Space, to: IpAddr) -> Result<bool> {
    let error = from.run(|| attempt::exchange_datagram(SocketAddr::new(to, CLOSED_PORT)));
    match error {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(true),
        Err(error)
            if [ErrorKind::HostUnreachable, ErrorKind::PermissionDenied]
                .contains(&error.kind()) =>
        {
            Ok(false)
        }
        other => bail!("a datagram to {to}: {other:?}"),
    }
}
