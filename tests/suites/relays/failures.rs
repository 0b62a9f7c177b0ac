//! Relays, routers and paths that fail.

use lab::Result;
use lab::inspect::sh;
use lab::nat::{FIRST_HOST, Nat};
use lab::overlay::{Internet, wait_for_route};

use super::{Homes, Traffic, block, expect_output, lose_tunnels};
use crate::anywhere::expect_connectivity;
use crate::overlay::mtu::{drop_fragments, expect_transfers};

pub fn hosts_stay_connected_after_relay_loss_and_address_change() -> Result {
    let mut homes = Homes::new(Nat::Random)?;
    homes.form_cluster()?;
    let mut traffic = Traffic::start(&homes.a, &homes.b)?;
    let mut second = homes.internet.server("second", 12)?;
    second.join(&homes.server)?;
    second.wait_ready(3)?;
    second.heddle("electors add second").ok()?;
    expect_output(
        &homes.a,
        "doctor --json",
        "a router chooses another port for each destination",
    )?;
    traffic.expect_no_loss("the addition of a relay")?;

    let used = wait_for_route(&homes.a, &homes.b, &["server", "second"])?;
    let (failed, other) = if used == "server" {
        (&homes.server, "second")
    } else {
        (&second, "server")
    };
    homes.internet.fabric.plugged(&failed.node, false)?;
    wait_for_route(&homes.a, &homes.b, &[other])?;
    traffic.meter.wait_for_echo()?;

    // Only the kernel's keepalive opens the new mapping, because `b` merely answers.
    homes.b.stop(false)?;
    homes.sites[1].renumber(30)?;
    traffic.meter.wait_for_echo()
}

pub fn ordinary_nodes_are_relayed_while_their_path_fails() -> Result {
    let internet = Internet::new()?;
    let [mut n1, mut n2, mut n3] = [
        internet.server("n1", 11)?,
        internet.server("n2", 12)?,
        internet.server("n3", 13)?,
    ];
    let from_n2 = format!(
        "ether saddr {}",
        sh(n2.node.space(), "cat /sys/class/net/eth0/address")?.trim()
    );
    block(n3.node.space(), &from_n2)?;
    n1.init("--encrypt")?;
    n2.join(&n1)?;
    n3.join(&n1)?;
    wait_for_route(&n2, &n3, &["n1"])?;
    expect_output(
        &n2,
        "doctor --json",
        "direct packets to or from UDP port 7950 of n3 are lost",
    )?;
    expect_connectivity(&[&n1, &n2, &n3])?;
    n2.heddle("gossip-key rotate").ok()?;

    let mut traffic = Traffic::start(&n2, &n3)?;
    block(n3.node.space(), "")?;
    wait_for_route(&n2, &n3, &[])?;
    traffic.expect_no_loss("the return to the direct path")?;
    block(n3.node.space(), &format!("{from_n2} meta length > 1300"))?;
    wait_for_route(&n2, &n3, &["n1"])?;
    expect_output(&n2, "doctor --json", "the direct path has a smaller MTU")
}

/// A mobile line leaves too little for IPv6 in two tunnels.
pub fn low_mtu_link_without_fragments_carries_tcp() -> Result {
    let mut homes = Homes::new(Nat::Random)?;
    let internet = homes.internet.fabric.space();
    sh(internet, "ip link set sw2 mtu 1400")?;
    for site in &homes.sites {
        sh(site.router(), "ip link set wan mtu 1400")?;
        drop_fragments(site.router())?;
    }
    drop_fragments(internet)?;
    homes.form_cluster()?;
    wait_for_route(&homes.a, &homes.b, &["server"])?;
    let server = homes.server.add_pod("pod")?;
    let a = homes.a.add_pod("pod")?;
    let b = homes.b.add_pod("pod")?;
    for (from, to) in [(&server, &a), (&a, &server), (&a, &b), (&b, &a)] {
        expect_transfers(from, to)?;
    }
    Ok(())
}

/// A laptop that was switched off knows neither the relay's WireGuard key nor that of its peer.
pub fn host_returns_elsewhere_after_all_keys_were_replaced() -> Result {
    let mut homes = Homes::new(Nat::Preserving)?;
    homes.form_cluster()?;
    wait_for_route(&homes.a, &homes.b, &[])?;
    let cidrs = homes.b.status()?["pod_cidrs"].take();
    homes.b.stop(false)?;
    lose_tunnels(&homes.b)?;
    sh(homes.b.node.space(), " ip -4 address flush dev eth0")?;
    for member in [&mut homes.server, &mut homes.a] {
        member.stop(false)?;
        sh(member.node.space(), "rm /var/lib/heddle/wireguard.key")?;
        member.start()?;
    }
    homes.sites[1].renumber(30)?;
    homes.sites[1]
        .fabric
        .address(&homes.b.node, 1, FIRST_HOST + 5)?;
    homes.b.start()?;
    expect_connectivity(&homes.members())?;
    assert_eq!(homes.b.status()?["pod_cidrs"], cidrs);
    wait_for_route(&homes.a, &homes.b, &[]).map(drop)
}
