//! Packets that don't use the pods' own addresses.
use lab::Result;
use serde_json::json;

use super::services::testbed;
use super::testbed::policy;
use crate::networks::boundaries::{expect_datagram, link_local};

pub fn link_local_and_broadcast_packets_bypass_no_policy() -> Result {
    let testbed = testbed(1)?;
    let client = testbed.add(0, "client", "app=client")?;
    let server = testbed.add(0, "server", "app=server")?;
    let (client, server) = (client.pod.space(), server.pod.space());
    let node = testbed.members[0].node.space();
    link_local(client, "eth0")?;
    let targets = [
        (link_local(server, "eth0")?, server),
        (link_local(node, "cbr0")?, node),
        ("ff02::1%eth0".to_owned(), server),
        ("::ffff:255.255.255.255".to_owned(), server),
    ];
    let expect_all = |arrives| {
        testbed.wait_until_applied()?;
        let mut targets = targets.iter();
        targets.try_for_each(|(address, to)| expect_datagram(client, address, to, arrives))
    };
    expect_all(true)?;
    let spec = json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]});
    let closed = policy("closed", &spec);
    testbed.objects.set("networkpolicies", closed);
    expect_all(false)?;
    testbed.objects.delete("networkpolicies", "default/closed");
    expect_all(true)
}
