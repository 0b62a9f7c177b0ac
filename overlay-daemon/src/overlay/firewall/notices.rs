//! Drops the fast path's *notices*, the TCP segments that it injects to update conntrack entries
//! (`bpf/fast_path/notices.h`). They are dropped as soon as conntrack has seen them, so that they
//! are never routed and never reach other programs' rules.

use foreign_rules::NOTICE_PRIORITY;
use netlink::nft::{Expr, Hook};

use super::Firewall;
use super::rules::FirewallRules;

const NOTICES: &str = "fast-path-notices";
const HOOK: Hook = Hook::RAW_PREROUTING.shifted(NOTICE_PRIORITY - Hook::RAW_PREROUTING.priority());
pub(super) const CHAINS: [(&str, Option<Hook>); 1] = [(NOTICES, Some(HOOK))];

impl Firewall {
    pub(super) fn add_notice_rule(&self, rules: &mut FirewallRules) {
        if self.has_fast_path {
            let notices = Expr::frame_is_for_other_hosts().then(Expr::ether_source([0; 6].into()));
            rules.add(NOTICES, notices, Expr::drop_packet());
        }
    }
}
