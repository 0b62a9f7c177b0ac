//! Daemons watch only their own pods until a policy needs the others.
use std::io::Read;
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use anyhow::ensure;
use lab::failure::{Failure, ensure_fails};
use lab::kubernetes::FakeObjects;
use lab::overlay::Placed;
use lab::probe::echo_byte;
use lab::{Result, repeat_during};
use serde_json::{Value, json};

use crate::network_policy::TIMEOUT;
use crate::network_policy::attempt::Outcome;
use crate::network_policy::cluster_policies::{KIND, cluster_policy, define_kind};
use crate::network_policy::testbed::{Testbed, policy};

/// How long an attempt waits that is expected to get no response.
const SILENCE: Duration = Duration::from_millis(100);

pub fn only_own_pods_are_requested_without_selector_peers() -> Result {
    let testbed = Testbed::new()?;
    let server = testbed.add(0, "server", "app=server")?;
    let client = testbed.add(1, "client", "app=client")?;
    let _services = testbed.serve(&server, &[80, 81])?;
    let spec = json!({"podSelector": {}, "ingress": [{"ports": [{"port": 80}]}]});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_until_applied()?;
    testbed.expect(&client, &server, 80, Outcome::Connected)?;
    testbed.expect(&client, &server, 81, Outcome::Refused)?;
    let mut requests = testbed.objects.requests();
    requests.retain(|request| request.plural == "pods");
    let lists = requests.iter().filter(|request| !request.is_watch).count();
    ensure!(
        lists == testbed.members.len() && requests.iter().all(|request| request.node.is_some()),
        "{requests:?}"
    );
    Ok(())
}

pub fn first_selector_policy_is_closed_until_all_pods_are_listed() -> Result {
    let from = json!([{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": from});
    apply_with_a_late_list("networkpolicies", policy("p", &spec), Failure::Closed)
}

pub fn first_cluster_policy_denies_before_all_pods_are_listed() -> Result {
    apply_with_a_late_list(
        KIND,
        cluster_policy("Admin", 1, &[("Deny", "stranger", None)]),
        Failure::TimedOut,
    )
}

/// The policy allows the client and not the stranger, whose connections end with `revocation`.
fn apply_with_a_late_list(plural: &str, policy: Value, revocation: Failure) -> Result {
    let objects = FakeObjects::default();
    define_kind(&objects);
    let testbed = Testbed::with_objects(objects, 24, "fast_path = true")?;
    let server = testbed.add(0, "server", "app=server")?;
    let client = testbed.add(1, "client", "app=client")?;
    let stranger = testbed.add(1, "stranger", "app=stranger")?;
    let _service = testbed.serve(&server, &[80])?;
    let (allowed, revoked) = (open(&client, &server)?, open(&stranger, &server)?);

    testbed.objects.hold_lists("pods");
    testbed.objects.set(plural, policy);
    let member = &testbed.members[0];
    member.wait_for("provisional rules", |status| {
        status["network_policy"]["provisional"] == true
    })?;
    let trace = format!(
        "policy trace {} default/server --port 80",
        client.addresses[0]
    );
    let output = member.heddle(&trace).output()?;
    ensure!(
        output.stdout.contains("pending: an ingress rule"),
        "{output:?}"
    );
    allowed.iter().try_for_each(echo_byte)?;
    for address in &server.addresses {
        for pod in [&client, &stranger] {
            let outcome = connect_briefly(pod, *address);
            ensure!(outcome == Outcome::TimedOut, "{address}: {outcome:?}");
        }
    }

    let stranger_stays_out = || {
        for address in &server.addresses {
            let outcome = connect_briefly(&stranger, *address);
            ensure!(outcome != Outcome::Connected, "{address} was open");
        }
        Ok(())
    };
    repeat_during(stranger_stays_out, || {
        testbed.objects.release("pods");
        testbed.wait_until_applied()
    })?;
    stranger_stays_out()?;
    allowed.iter().try_for_each(echo_byte)?;
    for stream in &revoked {
        if revocation == Failure::TimedOut {
            stream.set_read_timeout(Some(SILENCE))?;
        }
        ensure_fails(echo_byte(stream), revocation)?;
    }
    testbed.expect(&client, &server, 80, Outcome::Connected)
}

/// A connection to each address of an echo server.
fn open(client: &Placed, server: &Placed) -> Result<Vec<TcpStream>> {
    let open = |address: &IpAddr| {
        let mut stream = client.pod.run(|| TcpStream::connect((*address, 80)))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        // The server starts with a line.
        let mut byte = [0];
        while byte != *b"\n" {
            stream.read_exact(&mut byte)?;
        }
        Ok(stream)
    };
    server.addresses.iter().map(open).collect()
}

fn connect_briefly(client: &Placed, server: IpAddr) -> Outcome {
    let connect = || TcpStream::connect_timeout(&(server, 80).into(), SILENCE);
    client.pod.run(connect).map(drop).into()
}
