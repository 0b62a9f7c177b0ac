//! Probes for kernel features. Each one makes the request that needs the feature, so that the
//! kernel also loads its modules.
//!
//! Only the kernel's acceptance of a request matters, so the rates, groups, protocols and names in
//! the probes are arbitrary.

use std::net::Ipv4Addr;
use std::sync::LazyLock;
use std::thread;

use base::{IpFamily, Protocol};
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};

use crate::error::{Error, Result};
use crate::nft::{self, DataMap, Expr, Family, Hook, Key, ServiceKey, Table, Transaction, Type};
use crate::{Handle, conntrack, tc};

#[derive(Clone, Copy, Debug)]
pub struct Feature {
    /// A human-readable name.
    pub name: &'static str,
    /// The modules that provide it, as arguments of `modprobe -a`.
    pub modules: &'static str,
    /// Returns whether the kernel has the feature.
    probe: fn() -> Result<bool>,
}

impl PartialEq for Feature {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Feature {}

pub const VETH: Feature = feature("veth", "veth", || has_link_kind("veth"));
pub const BRIDGE: Feature = feature("bridge", "bridge", || has_link_kind("bridge"));
pub const VXLAN: Feature = feature("VXLAN", "vxlan", || has_link_kind("vxlan"));
pub const WIREGUARD: Feature = feature("WireGuard", "wireguard", || has_link_kind("wireguard"));
/// `ip nexthop`, which is part of the IPv4 stack.
pub const NEXTHOPS: Feature = feature("nexthop objects (Linux 5.3)", "", || {
    is_supported(Handle::new()?.nexthops(0).map(drop))
});
/// Base chains in tables of the family `bridge`.
pub const BRIDGE_FILTER: Feature = feature(
    "nftables for bridges (CONFIG_NF_TABLES_BRIDGE)",
    "nf_tables",
    has_bridge_filter,
);
/// NAT chains and `masquerade` in tables of the family `inet`.
pub const MASQUERADE: Feature = feature("nftables NAT", "nft_chain_nat nft_masq", || {
    accepts_rule(Hook::SNAT_POSTROUTING, Expr::masquerade())
});
/// `dnat`.
pub const DNAT: Feature = feature("nftables DNAT", "nft_chain_nat nft_nat", has_dnat);
/// `ct` and `notrack`.
pub const CONNTRACK: Feature = feature("nftables connection tracking", "nft_ct", || {
    let rule = Expr::ct_state_established().then(Expr::notrack());
    accepts_rule(Hook::RAW_PREROUTING, rule)
});
/// `fib` in `inet` tables, which needs `fib` support for both address families.
pub const FIB: Feature = feature("nftables route lookups", "nft_fib_inet", || {
    accepts_rule(Hook::RAW_PREROUTING, Expr::return_route_missing())
});
/// `counter`, a module before Linux 5.17.
pub const COUNTER: Feature = feature("nftables counters", "nft_counter", || {
    accepts_rule(Hook::FORWARD, Expr::default().counted())
});
/// `limit`.
pub const LIMIT: Feature = feature("nftables rate limits", "nft_limit", || {
    accepts_rule(Hook::OUTPUT, Expr::over_rate(1, 1))
});
/// `limit` together with `log group`.
pub const LIMITED_LOG: Feature = feature(
    "nftables logging with rate limits",
    "nft_log nfnetlink_log nft_limit",
    has_limited_log,
);
/// `reject` in tables of the family `inet`.
pub const REJECT: Feature = feature("nftables reject", "nft_reject_inet", || {
    accepts_rule(Hook::FORWARD, Expr::reject_prohibited())
});
/// The iptables `conntrack` match in an nftables rule.
pub const IPTABLES_MATCH: Feature = feature("iptables matches", "nft_compat xt_conntrack", || {
    let rule = Expr::iptables_ctstate_related_established();
    accepts(Family::Ipv4, Hook::FORWARD, |_| rule)
});
/// Listing and deleting conntrack entries.
pub const CONNTRACK_NETLINK: Feature = feature(
    "netlink access to conntrack entries",
    "nf_conntrack_netlink",
    has_conntrack_netlink,
);
/// The `clsact` queueing discipline.
pub const CLSACT: Feature = feature("queueing discipline clsact", "sch_ingress", || {
    is_supported(Handle::new()?.execute(vec![tc::add_clsact_qdisc(LOOPBACK)]))
});
/// Token buckets, and the redirection of received packets to an `ifb` device.
pub const SHAPING: Feature = feature(
    "traffic shaping",
    "sch_tbf ifb sch_ingress cls_u32 act_mirred",
    has_shaping,
);

/// The features that the daemon's routes and tables need in every configuration.
pub const OVERLAY: [Feature; 5] = [VXLAN, NEXTHOPS, CONNTRACK, FIB, COUNTER];

/// The index of `lo` in every namespace (`LOOPBACK_IFINDEX`, include/net/flow.h).
const LOOPBACK: u32 = 1;
const TABLE: &str = "heddle_probe";

const fn feature(
    name: &'static str,
    modules: &'static str,
    probe: fn() -> Result<bool>,
) -> Feature {
    Feature {
        name,
        modules,
        probe,
    }
}

impl Feature {
    /// What an operator can do if the kernel lacks the feature.
    pub fn remedy(&self) -> String {
        match self.modules {
            "" => "use a kernel that has it".to_owned(),
            modules => format!("run `modprobe -a {modules}`, or use a kernel that has it"),
        }
    }
}

/// Returns the `features` that the kernel lacks. Each probe runs on a separate thread, in a
/// temporary network namespace.
///
/// Returns `None` if probing fails, for example without `CAP_SYS_ADMIN`. The cause is discarded:
/// probes only improve error messages, and a request that needs a missing feature reports its own
/// error.
pub fn missing(features: &[Feature]) -> Option<Vec<Feature>> {
    thread::scope(|scope| {
        let prober =
            thread::Builder::new().spawn_scoped(scope, || probe_in_new_namespaces(features));
        // The result is unknown if the thread cannot start, if it panics, or if a probe fails.
        let probed = prober.ok()?.join().ok()?;
        probed.ok()
    })
}

/// The `features` that the kernel does not have. Moves the calling thread to a new network
/// namespace for each probe.
fn probe_in_new_namespaces(features: &[Feature]) -> Result<Vec<Feature>> {
    let mut missing = Vec::new();
    for feature in features {
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|errno| Error::io("make a network namespace")(errno.into()))?;
        let is_present = (feature.probe)().or_else(absent_if_unsupported)?;
        if !is_present {
            missing.push(*feature);
        }
    }
    Ok(missing)
}

/// Probes [`BRIDGE_FILTER`] in the calling thread's namespace. This only needs `CAP_NET_ADMIN` and
/// leaves the ruleset unchanged.
///
/// # Errors
/// Any kernel error that doesn't indicate a missing feature.
pub fn has_bridge_filter() -> Result<bool> {
    accepts(Family::Bridge, Hook::BRIDGE_PREROUTING, |_| Expr::accept())
}

/// Probes [`LIMITED_LOG`] in the namespace of the calling thread, as [`has_bridge_filter`] does.
///
/// # Errors
/// Any kernel error that doesn't indicate a missing feature.
pub fn has_limited_log() -> Result<bool> {
    accepts_rule(
        Hook::OUTPUT,
        Expr::over_rate(1, 1).then(Expr::log(0, TABLE)),
    )
}

/// Whether the kernel has `CONFIG_NF_CONNTRACK_ZONES`. The first call probes as
/// [`has_bridge_filter`] does.
pub fn has_conntrack_zones() -> bool {
    static HAS_ZONES: LazyLock<bool> = LazyLock::new(|| {
        let probed = accepts_rule(Hook::RAW_OUTPUT, Expr::track_dns_query_separately());
        // Nearly all kernels have zones. If the probe fails, the rule that needs them reports its
        // own error.
        probed.unwrap_or(true)
    });
    *HAS_ZONES
}

/// Whether the kernel forbids packet-rewriting rules in the calling thread's network namespace, as
/// recent kernels do if a user namespace owns it. False without `CAP_NET_ADMIN`.
pub fn forbids_rewriting() -> bool {
    let probed = accepts_rule(Hook::RAW_OUTPUT, Expr::mark_dns_query(nft::DNS_MARK));
    probed.is_err_and(|error| error.errno() == Some(Errno::EPERM))
        && accepts_rule(Hook::RAW_OUTPUT, Expr::accept()).is_ok()
}

fn has_link_kind(kind: &str) -> Result<bool> {
    Handle::new()?.supports_link_kind(kind)
}

fn has_dnat() -> Result<bool> {
    const MAP: &str = "targets";
    accepts(Family::Inet, Hook::DNAT_PREROUTING, |transaction| {
        transaction.add_map(&DataMap {
            name: MAP,
            key: Type::Service,
            value: Type::Ipv4AddressPort,
        });
        let key = ServiceKey {
            family: IpFamily::Ipv4,
            by_address: false,
        };
        Expr::service_dnat(key, MAP)
    })
}

/// Looks up an arbitrary connection, which need not exist.
fn has_conntrack_netlink() -> Result<bool> {
    let packet = conntrack::Tuple {
        source: Ipv4Addr::LOCALHOST.into(),
        source_port: 1,
        destination: Ipv4Addr::LOCALHOST.into(),
        destination_port: 1,
    };
    match conntrack::Handle::new()?.connection(Protocol::Udp.number(), &packet) {
        // The reply for an unknown subsystem (`nfnetlink_rcv_msg`, net/netfilter/nfnetlink.c).
        Err(error) if error.errno() == Some(Errno::EINVAL) => Ok(false),
        found => is_supported(found.map(drop)),
    }
}

/// Shapes the loopback link, so the calling thread must be in a temporary namespace.
fn has_shaping() -> Result<bool> {
    let bucket = tc::TokenBucket {
        rate: 1_000_000,
        burst: 100_000,
        limit: 100_000,
    };
    let requests = vec![
        bucket.request(LOOPBACK),
        tc::add_ingress_qdisc(LOOPBACK),
        tc::redirect_ingress(LOOPBACK, LOOPBACK),
    ];
    let outcome = Handle::new()?.execute(requests);
    if !is_supported(outcome)? {
        return Ok(false);
    }
    has_link_kind("ifb")
}

/// Whether the kernel accepts a rule at this hook in a table of the family `inet`.
fn accepts_rule(hook: Hook, rule: Expr) -> Result<bool> {
    accepts(Family::Inet, hook, |_| rule)
}

/// Whether the kernel accepts a table with one rule. `rule` returns that rule, and adds the sets
/// that it needs.
///
/// The last message fails on purpose, so that the kernel commits nothing and sends no event.
fn accepts(
    family: Family,
    hook: Hook,
    rule: impl FnOnce(&mut Transaction) -> Expr,
) -> Result<bool> {
    const CHAIN: &str = "probe";
    const SET: &str = "duplicates";
    let mut transaction = Transaction::new(Table::new(family, TABLE));
    transaction.add_table();
    transaction.add_base_chain(CHAIN, hook);
    let rule = rule(&mut transaction);
    transaction.add_rule(CHAIN, rule, None);
    transaction.add_set(SET, Type::InterfaceName);
    // Adding the same key twice fails with `EEXIST`. The kernel reports the first error, so getting
    // that one means that everything before it was accepted.
    let duplicates = [SET; 2].map(|name| Key::interface(name).into());
    transaction.add_elements(SET, &duplicates);
    match nft::Handle::new()?.commit(&transaction) {
        Err(error) if error.is_already_exists() => Ok(true),
        outcome => is_supported(outcome),
    }
}

/// Turns the outcome of a probing request into whether the kernel has the feature.
fn is_supported(outcome: Result<()>) -> Result<bool> {
    outcome.map(|()| true).or_else(absent_if_unsupported)
}

/// Converts an error that means "feature missing" to `Ok(false)`. The kernel returns `ENOENT` for
/// an unknown type of chain, expression, queueing discipline or filter.
fn absent_if_unsupported(error: Error) -> Result<bool> {
    if error.is_unsupported() || error.is_not_found() {
        Ok(false)
    } else {
        Err(error)
    }
}
