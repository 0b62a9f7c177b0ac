//! Planned changes under traffic.

use lab::Result;
use lab::nat::Nat;
use lab::overlay::wait_for_route;

use super::{Homes, Traffic, block};
use crate::encryption::rotation::rotate;

/// More than the 10 s after which a new daemon deletes unknown objects, and in which peers notice a
/// stopped one.
const SETTLING_DATAGRAMS: usize = 1200;

pub fn direct_path_loses_no_packet() -> Result {
    let mut homes = Homes::new(Nat::Preserving)?;
    block(homes.sites[0].router(), "ip saddr 192.0.2.20")?;
    homes.form_cluster()?;
    wait_for_route(&homes.a, &homes.b, &["server"])?;
    let mut traffic = Traffic::start(&homes.a, &homes.b)?;
    block(homes.sites[0].router(), "")?;
    wait_for_route(&homes.a, &homes.b, &[])?;
    traffic.expect_no_loss("the move to the direct path")?;
    maintain(&mut homes, &mut traffic)?;
    wait_for_route(&homes.a, &homes.b, &[])?;
    homes.internet.fabric.plugged(&homes.server.node, false)?;
    traffic.meter.wait_for_datagrams(1000)?;
    traffic.expect_no_loss("the failure of the unused relay")?;

    homes.internet.fabric.plugged(&homes.server.node, true)?;
    homes.sites[0].renumber(30)?;
    traffic.meter.wait_for_echo()?;
    wait_for_route(&homes.a, &homes.b, &[]).map(drop)
}

pub fn relayed_path_loses_no_packet() -> Result {
    let mut homes = Homes::new(Nat::Random)?;
    homes.form_cluster()?;
    let mut traffic = Traffic::start(&homes.a, &homes.b)?;
    maintain(&mut homes, &mut traffic)
}

/// Replaces the keys of a hidden node, of the relay and of gossip, then stops all daemons and
/// starts them again.
fn maintain(homes: &mut Homes, traffic: &mut Traffic) -> Result {
    for member in [&homes.a, &homes.server] {
        rotate(member)?;
        let lost = traffic.take_losses()?.len();
        eprintln!("the new key of {}: lost {lost}", member.node.name());
    }
    homes.b.heddle("gossip-key rotate").ok()?;
    for member in [&mut homes.server, &mut homes.a, &mut homes.b] {
        member.stop(false)?;
        traffic.meter.wait_for_datagrams(SETTLING_DATAGRAMS)?;
    }
    traffic.expect_no_loss("the stopped daemons")?;
    for member in [&mut homes.a, &mut homes.b, &mut homes.server] {
        member.start()?;
    }
    homes
        .members()
        .into_iter()
        .try_for_each(|member| member.wait_ready(2).map(drop))?;
    traffic.meter.wait_for_datagrams(SETTLING_DATAGRAMS)?;
    traffic.expect_no_loss("the start of the daemons")
}
