//! Rate-limits the logging of refused packets, so that a flood neither overloads the daemon nor
//! drowns out other pods' refusals.
//!
//! Each source address has a token bucket. Sources that aren't pods can be spoofed, so they must
//! first pass tighter limits, which cap their share of the buckets and of the total. All rules are
//! in one chain, because the kernel revalidates a chain for each rule that can jump to it.

use std::time::Duration;

use base::Protocol;
use ipnetwork::IpNetwork;
use netlink::nft::{
    Concatenation, DynamicSet, Expr, Handle, IpFamily, KeyPart, Op, Table, Transaction, Type,
};
use node_api::names::{DEVICE, TUNNEL};

/// The chain for [`rules`].
pub const CHAIN: &str = "report";

/// The parameters of a token bucket, in packets.
#[derive(Clone, Copy)]
struct Rate {
    per_second: u32,
    burst: u32,
}

/// A set with a token bucket for each source address.
struct Buckets {
    name: &'static str,
    size: u32,
    rate: Rate,
}

/// The limit for each source.
const SOURCES: Buckets = Buckets {
    name: "refused",
    size: 4096,
    rate: Rate {
        per_second: 200,
        burst: 2000,
    },
};
/// The limit for all sources together.
const TOTAL: Rate = Rate {
    per_second: 5000,
    burst: 20_000,
};
/// The limit for each non-pod source.
const OUTSIDE: Buckets = Buckets {
    name: "outside",
    size: 1024,
    rate: Rate {
        per_second: 100,
        burst: 1000,
    },
};
/// The combined limit for all non-pod sources.
const OUTSIDE_TOTAL: Rate = Rate {
    per_second: 500,
    burst: 2000,
};
/// After this time without a packet, a bucket is full again.
const TIMEOUT: Duration = Duration::from_secs(10);

pub fn add_sets(transaction: &mut Transaction) {
    for family in IpFamily::ALL {
        for buckets in [SOURCES, OUTSIDE] {
            transaction.add_dynamic_set(&DynamicSet {
                name: &buckets.set_name(family),
                key: Type::address(family),
                size: buckets.size,
                timeout: Some(TIMEOUT),
            });
        }
    }
}

/// Returns rules that count packets over a limit and apply `verdict` to them. `is_outside` must
/// match a family's packets that don't come from a pod. Packets that arrive through the overlay are
/// never treated as outside.
pub fn rules(is_outside: impl Fn(IpFamily) -> Expr, verdict: &Expr) -> Vec<Expr> {
    let mut excess = Vec::new();
    for family in IpFamily::ALL {
        let mut outside = is_outside(family);
        // These are the name prefixes of the overlay's VXLAN and WireGuard devices.
        for device in [DEVICE, TUNNEL] {
            outside = outside.then(Expr::input_interface_prefix(device, Op::NotEqual));
        }
        let source = Concatenation::new(family, &[KeyPart::Source]);
        let set = OUTSIDE.set_name(family);
        let outside_limits = [
            OUTSIDE.exceeded(family),
            // The previous rule adds each source to the set, so a missing source means that the set
            // is full.
            source.not_in_set(&set),
            source.in_set(&set).then(OUTSIDE_TOTAL.exceeded()),
        ];
        for limit in outside_limits {
            excess.push(outside.clone().then(limit));
        }
        excess.push(SOURCES.exceeded(family));
    }
    excess.push(TOTAL.exceeded());
    excess
        .into_iter()
        .map(|packets| packets.counted().then(verdict.clone()))
        .collect()
}

/// Returns the [`rules`] for a chain that logs refused connections and then returns. `cidrs` must
/// cover all pods.
pub fn rules_for_refusals(cidrs: &[IpNetwork]) -> Vec<Expr> {
    // Don't log invalid TCP segments, whatever their port. They are stragglers from closed
    // connections, and may have been sent by the server.
    let stray =
        Expr::destination_ports(Protocol::Tcp.number(), 0, u16::MAX).then(Expr::ct_state_invalid());
    let is_outside = |family| {
        cidrs
            .iter()
            .filter(|cidr| IpFamily::of(cidr.ip()) == family)
            .map(|cidr| Expr::source(*cidr, Op::NotEqual))
            .fold(Expr::default(), Expr::then)
    };
    let mut all = vec![stray.then(Expr::return_from_chain())];
    all.extend(rules(is_outside, &Expr::return_from_chain()));
    all
}

/// Returns how many packets exceeded the limits since the table was created, or 0 if it doesn't
/// have these rules.
pub fn suppressed(nft: &mut Handle, table: Table) -> netlink::Result<u64> {
    let rules = nft.rule_handles(table, CHAIN)?;
    // Only the limit rules in this chain have counters.
    Ok(rules.iter().map(|rule| rule.packets).sum())
}

impl Buckets {
    fn set_name(&self, family: IpFamily) -> String {
        format!("{}{}", self.name, family.choose(4, 6))
    }

    /// Takes a token from the source address's bucket, and matches if the bucket is empty.
    fn exceeded(&self, family: IpFamily) -> Expr {
        let Rate { per_second, burst } = self.rate;
        Expr::source_over_rate(&self.set_name(family), family, per_second, burst)
    }
}

impl Rate {
    /// Matches the packets above this rate.
    fn exceeded(self) -> Expr {
        Expr::over_rate(self.per_second.into(), self.burst)
    }
}
