//! Multicast between pods on different nodes. Instead of multicast routing, it attaches a second
//! VXLAN device to the pod bridge.
//!
//! - Groups: a pod's IGMP or MLD report adds an entry to the bridge's MDB. `exchange` sends the
//!   group to each peer's probe port, and the peer adds it to its VXLAN device's MDB.
//! - Packets travel pod → bridge → filter → port → VXLAN, then port → filter → bridge → pod on the
//!   receiving node.
//!
//! # Terms
//! - The *device* or *port* is that second VXLAN device.
//! - A node's *interest* is the set of groups that its pods listen to, or all groups if the set
//!   does not fit in a datagram.
//! - The *MDB* is the kernel's multicast database, in which a group has one entry for each
//!   destination.

mod exchange;
mod filter;
mod forwarding;
mod message;
mod peers;
mod port;
mod report;
mod worker;

use netlink::Handle;
use netlink::nft::Family;
use netlink::nft::Table;
use node_api::channel::Kind;
use node_api::config::Config;
use node_api::names::MULTICAST_DEVICE;
use node_api::status::About;
use node_api::status::Status;
use tracing::warn;

#[cfg(any(test, feature = "fuzzing"))]
pub use self::message::fuzz;
use self::report::MulticastReport;
use crate::core::conditions::Conditions;
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};
use crate::nft::delete_table;
use crate::peers::Channel;

const ABOUT: About = About::new("multicast");

/// The nftables table that filters the frames of [`MULTICAST_DEVICE`].
const MULTICAST_TABLE: Table = Table::new(Family::Bridge, "heddle_multicast");

produces!(Multicast: MulticastReport);

/// Capacity of the receive queue. Peers retransmit datagrams that overflow it.
const MAX_QUEUED_DATAGRAMS: usize = 1024;

#[derive(Debug)]
pub struct Multicast;

impl Feature for Multicast {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        if !context.config.multicast {
            match remove() {
                // A leftover port would carry unencrypted frames.
                Err(error) if context.state.encryption().has_tunnels() => {
                    return Err(Error::Host(error.into()));
                }
                Err(error) => warn!(%error, "cannot remove the port for multicast"),
                Ok(_) => {}
            }
            return Ok(());
        }
        let config = context.config.clone();
        let state = context.state.clone();
        let datagrams = state
            .shared::<Channel>()
            .register(&[Kind::Groups], MAX_QUEUED_DATAGRAMS);
        context.track::<MulticastReport>();
        Ok(context.spawn_thread("multicast", worker::run(config, state, datagrams))?)
    }

    fn tables(&self) -> &'static [Table] {
        &[MULTICAST_TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        conditions.warn(state.watch::<MulticastReport>().borrow().warnings());
    }

    fn status(&self, state: &State, status: &mut Status) {
        let report = state.watch::<MulticastReport>();
        status.notes.extend(report.borrow().notes());
    }

    fn metrics(&self, state: &State, _: &Status, metrics: &mut Metrics) {
        let report = state.watch::<MulticastReport>();
        let report = report.borrow();
        let help = "Number of multicast groups with a listener on this node";
        metrics.gauge("multicast_groups", help, report.groups);
        let help = "Number of peers that exchange multicast with this node";
        metrics.gauge("multicast_peers", help, report.peers);
    }

    fn cleanup(&self, _: &Config, cleanup: &mut Cleanup) {
        let table = MULTICAST_TABLE.name;
        let objects = format!("{MULTICAST_DEVICE}, nftables table bridge {table}");
        cleanup.record(objects, remove());
    }
}

/// Removes the port, whose frames would bypass the block on unencrypted traffic, and then its
/// filter. Returns whether either existed.
pub fn remove() -> netlink::Result<bool> {
    let had_port = port::delete(&mut Handle::new()?)?;
    let had_table = delete_table(MULTICAST_TABLE)?;
    Ok(had_port || had_table)
}
