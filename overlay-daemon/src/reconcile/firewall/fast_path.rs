//! The packet mark for connections that the fast path may forward.

use netlink::nft::{Expr, Hook};

use super::Firewall;
use crate::model::names::{DEVICE, MARK};

const FAST_PATH: &str = "fast-path";
pub(super) const CHAINS: [(&str, Option<Hook>); 1] = [(FAST_PATH, Some(Hook::LAST_POSTROUTING))];

impl Firewall {
    /// The rules with their chains, in order.
    pub(super) fn fast_path_rules(&self) -> Vec<(&'static str, Expr)> {
        if !self.has_fast_path {
            return Vec::new();
        }
        let marks = self.fast_path_marks();
        marks.map(|rule| (FAST_PATH, rule)).collect()
    }

    /// Marks packets between pods: through VXLAN, on direct paths, and within this node.
    fn fast_path_marks(&self) -> impl Iterator<Item = Expr> {
        let from_pods = || Expr::input_interface(&self.bridge, true);
        let to_pods = || Expr::output_interface(&self.bridge, true);
        let encapsulated = [
            from_pods().then(Expr::output_interface_prefix(DEVICE, true)),
            to_pods().then(Expr::input_interface_prefix(DEVICE, true)),
        ];
        let others = self.cluster_cidrs.iter().flat_map(move |cidr| {
            let to_peers = from_pods().then(Expr::output_interface(&self.uplink, true));
            [
                to_peers.then(Expr::destination(*cidr, true)),
                to_pods().then(Expr::source(*cidr, true)),
            ]
        });
        let marks = encapsulated.into_iter().chain(others).map(|packets| {
            packets
                .then(Expr::ct_state_established())
                .then(Expr::ct_status_no_nat())
                .then(Expr::set_mark_bits(MARK))
                .then(Expr::accept())
        });
        // Each VXLAN packet passes this chain, also those of the fast path.
        std::iter::once(self.untracked_port().then(Expr::accept())).chain(marks)
    }
}
