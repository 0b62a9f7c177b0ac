//! Traces through the source check on a pod's bridge port, which drops frames with a forged source
//! address.

use std::net::IpAddr;

use netlink::{Link, nft};
use node_host::source_check;

use super::result::Hop;
use super::tracer::{Step, Tracer};

impl Tracer<'_> {
    /// Ends the trace if the source check on the bridge's `port` drops frames with the address
    /// `source` from the pod's interface `eth`. `frames` names these frames in the message.
    pub fn check_source(&mut self, eth: &Link, port: &Link, source: IpAddr, frames: &str) -> Step {
        let workload = self.workload();
        let mac = eth.mac.unwrap_or_default();
        let accepts = nft::Handle::new()
            .and_then(|mut nft| source_check::accepts(&mut nft, &port.name, mac, source));
        if self.require("node", "source check", accepts)? {
            return Step::Continue(());
        }
        let hop = Hop::new("node", format!("source check of {}", port.name), "").lost(
            format!(
                "the source check drops {frames}: the {workload} may not use {source} with the MAC {mac}"
            ),
            source_check::REMEDY,
        );
        self.pass(hop.of_heddle())
    }
}
