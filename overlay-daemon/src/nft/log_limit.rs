//! Limits the refused packets that a table logs, so that a flood neither occupies the daemon nor hides the refusals of other pods.
//!
//! Each source has a token bucket. Sources that are no pods can be forged, so they first pass smaller limits, which bound what they take of
//! the buckets and of the total. All rules are in one chain, because the kernel validates it again for each rule that can lead to it.

use std::time::Duration;

use base::Protocol;
use ipnetwork::IpNetwork;
use netlink::nft::{
    Concatenation, DynamicSet, Expr, Handle, IpFamily, KeyPart, Op, Table, Transaction, Type,
};
use node_api::names::{DEVICE, TUNNEL};

/// The chain for [`rules`].
pub const CHAIN: &str = "report";

/// A number of packets per second, and at once.
#[derive(Clone, Copy)]
struct Rate(u32, u32);

/// A set with a token bucket for each source address.
struct Buckets {
    name: &'static str,
    size: u32,
    rate: Rate,
}

/// All sources.
const SOURCES: Buckets = Buckets {
    name: "refused",
    size: 4096,
    rate: Rate(200, 2000),
};
const TOTAL: Rate = Rate(5000, 20_000);
/// Those that are no pods.
const OUTSIDE: Buckets = Buckets {
    name: "outside",
    size: 1024,
    rate: Rate(100, 1000),
};
const OUTSIDE_TOTAL: Rate = Rate(500, 2000);
/// After this time without a packet, a bucket is full again.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Adds the sets that the rules use.
pub fn add_sets(transaction: &mut Transaction) {
    for family in IpFamily::ALL {
        for buckets in [SOURCES, OUTSIDE] {
            transaction.add_dynamic_set(&DynamicSet {
                name: &buckets.set(family),
                key: Type::address(family),
                size: buckets.size,
                timeout: Some(TIMEOUT),
            });
        }
    }
}

/// The rules that count the packets above a limit, and apply `verdict` to them. `is_outside` matches the packets of an address family that
/// come from no pod, unless they arrive through the overlay.
pub fn rules(is_outside: impl Fn(IpFamily) -> Expr, verdict: &Expr) -> Vec<Expr> {
    let mut excess = Vec::new();
    for family in IpFamily::ALL {
        let devices =
            [DEVICE, TUNNEL].map(|device| Expr::input_interface_prefix(device, Op::NotEqual));
        let outside = devices.into_iter().fold(is_outside(family), Expr::then);
        let (source, set) = (
            Concatenation::new(family, &[KeyPart::Source]),
            OUTSIDE.set(family),
        );
        let limits = [
            OUTSIDE.exceeded(family),
            // The set is full.
            source.not_in_set(&set),
            source.in_set(&set).then(OUTSIDE_TOTAL.exceeded()),
        ];
        excess.extend(limits.map(|limit| outside.clone().then(limit)));
        excess.push(SOURCES.exceeded(family));
    }
    excess.push(TOTAL.exceeded());
    let rules = excess.into_iter();
    rules
        .map(|packets| packets.counted().then(verdict.clone()))
        .collect()
}

/// The [`rules`] for a chain that logs refused connections and returns. `cidrs` contain all pods.
pub fn rules_for_refusals(cidrs: &[IpNetwork]) -> Vec<Expr> {
    // Late segments of closed connections, whose sender may be the server.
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

/// The number of packets above the limits since a table was created; 0 if it lacks the rules.
///
/// # Errors
/// The kernel's error.
pub fn suppressed(nft: &mut Handle, table: Table) -> netlink::Result<u64> {
    let rules = nft.rule_handles(table, CHAIN)?;
    Ok(rules.iter().map(|rule| rule.packets).sum())
}

impl Buckets {
    fn set(&self, family: IpFamily) -> String {
        format!("{}{}", self.name, family.choose(4, 6))
    }

    fn exceeded(&self, family: IpFamily) -> Expr {
        Expr::source_over_rate(&self.set(family), family, self.rate.0, self.rate.1)
    }
}

impl Rate {
    fn exceeded(self) -> Expr {
        Expr::over_rate(self.0.into(), self.1)
    }
}
