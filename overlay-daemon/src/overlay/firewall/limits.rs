//! The `connection_limit` and `status_rate` guards.
//!
//! The kernel can count an address's connections (`ct count`), but it walks a list of them for each
//! new one. So the daemon does the counting ([`crate::overlay::connection_limit`]), and the rules
//! only look up the source address in a set.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use base::daemon_table::{BLOCKED_V4, BLOCKED_V6};
use base::with_prefix;
use netlink::nft::{DynamicSet, Expr, Handle, Hook, IpFamily, Op, Transaction, Type};
use node_api::Guard;
use node_host::tables::TABLE;

use super::rules::FirewallRules;
use super::{Extras, Firewall, NEW_CONNECTIONS, OUTPUT};
use crate::nft::AddressSet;

/// Sees the first packet of each connection to this host.
const LOCAL_CONNECTIONS: &str = "local-connections";
/// Sees the first packet of each connection from a pod. The last rule counts the packets that pass.
pub const POD_CONNECTIONS: &str = "pod-connections";
pub(super) const CHAINS: [(&str, Option<Hook>); 2] = [
    (POD_CONNECTIONS, None),
    (LOCAL_CONNECTIONS, Some(Hook::FIRST_SNAT_INPUT)),
];

/// The sets of addresses whose new connections are dropped, one per family. The `bridge` plugin
/// removes an address when it goes to a new pod.
const BLOCKED: AddressSet = AddressSet(BLOCKED_V4, BLOCKED_V6);
/// How long an address stays blocked unless renewed, so that no pod stays blocked forever if the
/// daemon stops.
pub const BLOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// The sets with a token bucket for each address.
const RATES: AddressSet = AddressSet("rates4", "rates6");
/// After this time without a new connection, a bucket is full again.
const RATE_TIMEOUT: Duration = Duration::from_secs(1);
/// The capacity of the blocked-address and token-bucket sets. A node has fewer pods than this.
const MAX_PODS: u32 = 65_536;
/// The lowest rate limit for a pod, in new connections per second. The rate limit keeps a flood
/// from filling the conntrack table before the daemon blocks the pod. Its rate and burst are the
/// pod's connection limit, but never less than this value: a pod with a small connection limit may
/// still open and close many short connections, since closed ones don't count towards that limit.
const MIN_CONNECTION_RATE: u32 = 65_536;

/// How many connections per second local non-root processes may open to the status port. Without a
/// limit, they could starve kubelet's probes.
const MAX_STATUS_RATE: u64 = 50;
const MAX_STATUS_BURST: u32 = 100;

pub fn blocked_addresses(nft: &mut Handle) -> netlink::Result<BTreeSet<IpAddr>> {
    BLOCKED.read(nft, TABLE)
}

pub fn blocked_set(address: IpAddr) -> &'static str {
    BLOCKED.name(IpFamily::of(address))
}

impl Firewall {
    pub(super) fn add_limit_sets(&self, transaction: &mut Transaction) {
        if self.connection_limit.is_none() {
            return;
        }
        for (set, timeout) in [(BLOCKED, BLOCK_TIMEOUT), (RATES, RATE_TIMEOUT)] {
            for family in IpFamily::ALL {
                transaction.add_dynamic_set(&DynamicSet {
                    name: set.name(family),
                    key: Type::address(family),
                    size: MAX_PODS,
                    timeout: Some(timeout),
                });
            }
        }
    }

    /// Adds rules that drop new connections from blocked or flooding pods, and count all others.
    /// The limit only applies with masquerading, so `masqueraded_cidrs` covers all of this node's
    /// pod CIDRs.
    pub(super) fn add_connection_limit(&self, rules: &mut FirewallRules, extras: Extras) {
        let Some(limit) = self.connection_limit else {
            return;
        };
        let guard = Guard::ConnectionLimit;
        for cidr in &self.masqueraded_cidrs {
            for chain in [NEW_CONNECTIONS, LOCAL_CONNECTIONS] {
                // The node uses the first two addresses of this range, as for kubelet's probes.
                // Comparing them is cheaper than asking whether the source is local.
                let own = with_prefix(cidr.network(), IpFamily::of(cidr.ip()).bits() - 1);
                let pods = Expr::may_come_from(*cidr)
                    .then(Expr::source(*cidr, Op::Equal))
                    .then(Expr::source(own, Op::NotEqual));
                rules.add(chain, pods, Expr::jump(POD_CONNECTIONS));
            }
        }
        for cidr in &self.masqueraded_cidrs {
            let family = IpFamily::of(cidr.ip());
            let blocked = Expr::source_in_set(family, BLOCKED.name(family));
            rules.drop(POD_CONNECTIONS, blocked, guard);
        }
        if extras >= Extras::RateLimits {
            let rate = limit.max(MIN_CONNECTION_RATE);
            for cidr in &self.masqueraded_cidrs {
                let family = IpFamily::of(cidr.ip());
                let flood = Expr::source_over_rate(RATES.name(family), family, rate, rate);
                rules.drop(POD_CONNECTIONS, flood, guard);
            }
        }
        // This rule must come last in its chain, because that is where `connection_limit` reads the
        // counter.
        let all = Expr::default().counted();
        rules.add(POD_CONNECTIONS, all, Expr::return_from_chain());
    }

    /// Adds the rule that rate-limits connections to the status port from local non-root users.
    pub(super) fn add_status_limit(&self, rules: &mut FirewallRules, extras: Extras) {
        if let Some(port) = self.status_port
            && extras >= Extras::RateLimits
        {
            let flood = Expr::destination_port(port)
                .then(Expr::new_tcp_connection(port))
                .then(Expr::sender_is_root(Op::NotEqual))
                .then(Expr::over_rate(MAX_STATUS_RATE, MAX_STATUS_BURST));
            rules.drop(OUTPUT, flood, Guard::StatusRate);
        }
    }
}
