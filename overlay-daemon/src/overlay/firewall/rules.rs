//! A builder for the table's list of rules.

use netlink::nft::Expr;
use node_api::Guard;

/// Rules with their chains, in order.
pub(super) struct FirewallRules<'a> {
    disabled: &'a [Guard],
    list: Vec<(&'static str, Expr)>,
}

impl<'a> FirewallRules<'a> {
    pub fn new(disabled: &'a [Guard]) -> Self {
        let list = Vec::new();
        Self { disabled, list }
    }

    /// Whether a guard is enabled.
    pub fn has(&self, guard: Guard) -> bool {
        !self.disabled.contains(&guard)
    }

    pub fn add(&mut self, chain: &'static str, packets: Expr, action: Expr) {
        self.list.push((chain, packets.then(action)));
    }

    /// Like [`Self::add`], but checks the destination port first, as a cheap prefilter.
    pub fn add_for_port(&mut self, chain: &'static str, port: u16, packets: Expr, action: Expr) {
        self.add(chain, Expr::destination_port(port).then(packets), action);
    }

    /// Counts and drops the packets, unless the guard is disabled.
    pub fn drop(&mut self, chain: &'static str, packets: Expr, guard: Guard) {
        if self.has(guard) {
            self.add(chain, packets, Expr::goto(guard.chain()));
        }
    }

    pub fn into_list(self) -> Vec<(&'static str, Expr)> {
        self.list
    }
}
