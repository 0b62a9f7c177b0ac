//! The keys that correspond to settings of kube-proxy.
use lab::Result;
use lab::inspect::sh;
use lab::overlay::NODES;
use serde_json::json;

use super::testbed::{NODE_PORT, PORT, Testbed, at, expect_seen_as, service};

pub fn keys_select_the_addresses_and_the_timeouts() -> Result {
    const FLOATING: &str = "192.0.1.50";
    let bed = Testbed::new(
        "node_port_addresses = ['192.0.1.0/24']\nexternal_ip_ranges = ['192.0.1.0/24']\nconntrack.udp_seconds = 77",
    )?;
    let (router, own) = (bed.cluster.fabric.space(), NODES[0].1);
    bed.set_endpoints(&[1]);
    bed.objects.set(
        "services",
        service(&json!({"externalIPs": [own[0], "203.0.113.1"]})),
    );
    expect_seen_as(router, at(own[0], PORT), None)?;
    bed.wait_for_event("web", "NotServed", "203.0.113.1 is not served")?;
    bed.wait_for_element("set frontends6", own[1], false)?;

    sh(
        bed.node(0),
        &format!("ip address add {FLOATING}/32 dev eth0"),
    )?;
    expect_seen_as(router, at(FLOATING, NODE_PORT), None)?;
    sh(
        bed.node(0),
        &format!("ip address delete {FLOATING}/32 dev eth0"),
    )?;
    bed.wait_for_element("set frontends4", FLOATING, false)?;

    let values = sh(
        bed.node(0),
        "cd /proc/sys/net/netfilter && cat nf_conntrack_udp_timeout nf_conntrack_tcp_be_liberal",
    )?;
    assert_eq!(values.trim(), "77\n1");
    Ok(())
}
