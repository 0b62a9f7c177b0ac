//! Routers and habits that keep other overlays from a direct path, or from any.

use anyhow::ensure;
use lab::inspect::sh;
use lab::nat::{FIRST_HOST, Nat};
use lab::overlay::{Internet, Member, wait_for_route};
use lab::{Result, wait};

use super::{Homes, Traffic, lose_tunnels};

/// More than the 30 s between two resyncs.
const RESYNC_DATAGRAMS: usize = 3200;

/// Only one of two hosts can keep its port at their router. One of them then sleeps, and wakes up
/// in the other site.
pub fn hosts_behind_one_router_connect_directly_and_can_roam() -> Result {
    let mut homes = Homes::new(Nat::Preserving)?;
    homes.form_cluster()?;
    // Linux would choose another port for each destination, as soon as one is taken.
    sh(
        homes.sites[0].router(),
        "nft insert rule ip nat outbound oifname wan ip saddr 192.168.1.11 udp sport 7950 snat to 192.0.2.10:1024",
    )?;
    let mut laptop = Member::unconfigured(&homes.sites[0].fabric, "laptop", FIRST_HOST + 1)?;
    laptop.join(&homes.server)?;
    let expect_direct = || {
        homes
            .members()
            .into_iter()
            .try_for_each(|member| wait_for_route(&laptop, member, &[]).map(drop))
    };
    expect_direct()?;
    wait_for_route(&homes.a, &homes.b, &[])?;

    laptop.pause(true)?;
    sh(laptop.node.space(), "ip link delete eth0")?;
    homes.a.wait_for("the sleep", |status| {
        status["peers"]["laptop"]["state"] == "down"
    })?;
    homes.sites[1]
        .fabric
        .join(&laptop.node, 1, FIRST_HOST + 2)?;
    laptop.pause(false)?;
    wait_for_route(&homes.b, &laptop, &[])?;
    Traffic::start(&homes.a, &laptop)?.meter.wait_for_echo()
}

/// The router of the following node tracks the packet that arrives first, and then gives its own
/// host another port.
pub fn direct_path_crosses_a_router_without_an_input_filter() -> Result {
    let mut homes = Homes::new(Nat::Preserving)?;
    homes.server.init("--encrypt")?;
    sh(
        homes.internet.fabric.space(),
        "for port in site10 site20; do ip link set $port type bridge_slave isolated on; done",
    )?;
    let mut ids = Vec::new();
    for member in [&mut homes.a, &mut homes.b] {
        member.join(&homes.server)?;
        ids.push(wait::until(wait::TIMEOUT, "the address", || {
            super::address_on_tunnel(member.node.space(), "fd68:6564:0:1:")
        })?);
    }
    sh(
        homes.sites[usize::from(ids[0] < ids[1])].router(),
        "nft flush chain ip nat input",
    )?;
    sh(
        homes.internet.fabric.space(),
        "ip link set site10 type bridge_slave isolated off",
    )?;
    wait_for_route(&homes.a, &homes.b, &["server"])?;
    let mut traffic = Traffic::start(&homes.a, &homes.b)?;
    traffic.meter.wait_for_datagrams(RESYNC_DATAGRAMS)?;
    wait_for_route(&homes.a, &homes.b, &[])?;
    traffic.expect_no_loss("the attempts")
}

/// The relay is behind 1:1 NAT. It rewrites no endpoint that the kernel has learned.
pub fn hosts_reconnect_after_either_host_or_the_relay_crashes() -> Result {
    let internet = Internet::new()?;
    let (mut relay, _cloud) = internet.home("relay", 10, Nat::OneToOne)?;
    let ((mut a, _first), (mut b, _second)) = (
        internet.home("a", 20, Nat::Random)?,
        internet.home("b", 30, Nat::Random)?,
    );
    relay.init("--encrypt --public-address 192.0.2.10")?;
    a.join(&relay)?;
    b.join(&relay)?;
    wait_for_route(&a, &b, &["relay"])?;
    let writes = relay.wait_ready(2)?["writes"].take();
    let mut traffic = Traffic::start(&a, &b)?;
    traffic.meter.wait_for_datagrams(RESYNC_DATAGRAMS)?;
    traffic.expect_no_loss("a resync")?;
    ensure!(relay.status()?["writes"] == writes, "{}", relay.log());
    for member in [&mut b, &mut relay] {
        member.stop(true)?;
        lose_tunnels(member)?;
        member.start()?;
        traffic.meter.wait_for_echo()?;
    }
    Ok(())
}
