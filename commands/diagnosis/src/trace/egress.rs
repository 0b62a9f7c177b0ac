//! Traces packets from a pod with an egress address: which source address they get, and how they
//! reach the node that holds it.

use std::net::IpAddr;

use netlink::nft;
use overlay_daemon::inspect::{self, EgressTreatment};

use super::result::{Hop, HopKind};
use super::tracer::{REPAIRED_BY_DAEMON, Step, Tracer, route_target};

/// Which route a packet takes out of the node.
pub enum EgressRoute {
    Ordinary,
    /// The route to the node that holds the egress address. Its hops have already been appended.
    ToHolder,
}

impl Tracer<'_> {
    /// Appends the hops for the source's egress address, if one applies to `dst`.
    pub fn pass_egress_address(&mut self, dst: IpAddr) -> Step<EgressRoute> {
        if !self.config.has_egress() {
            return Step::Continue(EgressRoute::Ordinary);
        }
        let mut nft = self.require("node", "nftables", nft::Handle::new())?;
        let handling = inspect::egress_handling(&mut nft, self.config, [self.src, dst]);
        let Some(handling) = self.require("node", "nftables", handling)? else {
            return Step::Continue(EgressRoute::Ordinary);
        };
        if let Some(cidr) = handling.exclusions.find(dst) {
            let effect = format!(
                "is not used: {} lists {cidr}",
                inspect::EGRESS_EXCLUDE_ANNOTATION
            );
            self.pass(Hop::new("node", "egress address", effect).of_heddle())?;
            return Step::Continue(EgressRoute::Ordinary);
        }
        match handling.treatment {
            EgressTreatment::Translate(address) => {
                self.pass(self.egress_hop(address, "becomes the source: this node holds it"))?;
                Step::Continue(EgressRoute::Ordinary)
            }
            EgressTreatment::Forward { address, slot } => {
                self.pass_to_holder(address, slot)?;
                Step::Continue(EgressRoute::ToHolder)
            }
            EgressTreatment::Refuse => {
                let hop = Hop::new("node", "egress address", "").of_heddle();
                self.end_at(hop.with_kind(HopKind::Refusal).lost(
                    "a Service selects the pod for an egress address, but has none that this node can use",
                    "heddle services shows why",
                ))
            }
        }
    }

    fn pass_to_holder(&mut self, address: IpAddr, slot: u8) -> Step {
        let index = inspect::egress_gateway_link(&mut self.route, address, slot);
        let index = self.require("node", "routing rules", index)?;
        let Some(link) = index.and_then(|index| self.link(index)).cloned() else {
            let reason = format!("the routing rule or the route to {address} is missing");
            let hop = self.egress_hop(address, "");
            return self.end_at(hop.lost(reason, REPAIRED_BY_DAEMON));
        };
        self.pass(self.egress_hop(address, &route_target(Some(address), &link.name)))?;
        let services = self.status.iter().flat_map(|status| &status.egress);
        let holder = services
            .flat_map(|service| &service.egress_addresses)
            .find(|egress| egress.address == address)
            .and_then(|egress| egress.holder.clone());
        let effect = match holder {
            Some(holder) => format!("to the holder of {address}, which is {holder}"),
            None => format!("to the holder of {address}"),
        };
        self.pass_interface("underlay", &link, &effect)?;
        let effect = "becomes the source on its holder: the rest of the path is unknown";
        self.pass(Hop::new("underlay", address.to_string(), effect).with_kind(HopKind::Outside))
    }

    fn egress_hop(&self, address: IpAddr, effect: &str) -> Hop {
        Hop::new("node", format!("egress address {address}"), effect).of_heddle()
    }
}
