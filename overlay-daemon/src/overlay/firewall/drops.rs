//! The chains that count, log and drop the packets rejected by the guards.

use netlink::nft::{Expr, Op};
use node_api::Guard;

use super::rules::FirewallRules;
use super::{Extras, Firewall};
use crate::nft::log_limit;

impl Firewall {
    /// Fills each enabled guard's chain. The chain counts and drops every packet. If the kernel
    /// supports logging, it also logs them, up to a rate limit.
    pub(super) fn add_drops(&self, rules: &mut FirewallRules, extras: Extras) {
        let guards: Vec<_> = Guard::IN_TABLE
            .into_iter()
            .filter(|guard| rules.has(*guard))
            .collect();
        let has_log = extras >= Extras::Log && !guards.is_empty();
        if has_log {
            // `log_limit::CHAIN` drops packets that exceed the rate limits, so only the rest come
            // back to be logged.
            let is_outside = |_| Expr::input_interface(&self.bridge, Op::NotEqual);
            for rule in log_limit::rules(is_outside, &Expr::drop_packet()) {
                rules.add(log_limit::CHAIN, Expr::default(), rule);
            }
        }
        for guard in guards {
            let chain = guard.chain();
            let all = Expr::default().counted();
            if has_log {
                rules.add(chain, all, Expr::jump(log_limit::CHAIN));
                rules.add(
                    chain,
                    Expr::log(self.log_group, guard.name()),
                    Expr::drop_packet(),
                );
            } else {
                rules.add(chain, all, Expr::drop_packet());
            }
        }
    }
}
