//! `ingressPolicy`: drops new connections to a pod from other pods, depending on the bridge from
//! which they arrive. With `clusterCIDRs`, this includes pods on other nodes. Other connections
//! from outside the node are not affected.
//!
//! Frames between ports of one bridge pass the base chain only if
//! `net.bridge.bridge-nf-call-iptables` is 1. The daemon's configuration therefore combines the
//! policy `isolated` with `portIsolation` of `bridge`.
//!
//! The base chain `firewall` of `inet heddle_cni` looks up the destination address in a map; the
//! element of a pod with a policy jumps to the chain of its bridge and policy. The set
//! `firewall_bridges` contains all bridges that have such a chain.

use std::net::IpAddr;

use cni::{AddResult, Call, Error, Result, identity};
use netlink::Handle;
use netlink::nft::{self, Expr, Hook, IpFamily, Key, Op, Transaction, Type};

use super::conf::{FirewallConf, IngressPolicy};
use crate::shared::contents::Contents;
use crate::shared::error::{ignore_existing, kernel};
use crate::shared::interface::check::check_failed;
use crate::shared::rules::{JumpEntry, Map, Set, VerdictMaps};
use crate::shared::shared_table::{NAME, TABLE};

const IPV4: &str = "firewall4";
const IPV6: &str = "firewall6";
const BRIDGES: &str = "firewall_bridges";
const CHAIN_PREFIX: &str = "firewall-";

const MAPS: VerdictMaps = VerdictMaps {
    table: TABLE,
    base_chain: "firewall",
    hook: Hook::FORWARD,
    first_rules: &[|| Expr::ct_state_established_related().then(Expr::accept())],
    sets: &[Set {
        name: BRIDGES,
        key: Type::InterfaceName,
    }],
    maps: &[
        Map {
            name: IPV4,
            key: Type::Ipv4Address,
            rule: |map| Expr::destination_vmap(IpFamily::Ipv4, map),
        },
        Map {
            name: IPV6,
            key: Type::Ipv6Address,
            rule: |map| Expr::destination_vmap(IpFamily::Ipv6, map),
        },
    ],
    chain_prefix: CHAIN_PREFIX,
    rules_per_chain: None,
};

/// The name of the pod's bridge. Without one, as after `ptp`, the pod's host link takes its place.
///
/// # Errors
/// Code 7 if `prevResult` contains no link of the host: the pod's packets bypass the host's rules.
pub fn bridge(previous: &AddResult) -> Result<String> {
    let mut host = Handle::new().map_err(kernel)?;
    let mut first_link = None;
    for interface in previous
        .interfaces
        .iter()
        .filter(|interface| interface.sandbox.is_none())
    {
        let Some(link) = host.link(&interface.name).map_err(kernel)? else {
            continue;
        };
        if link.kind.as_deref() == Some("bridge") {
            return Ok(link.name);
        }
        first_link.get_or_insert(link.name);
    }
    first_link.ok_or_else(|| {
        Error::invalid_config(
            "\"ingressPolicy\" cannot be enforced, because \"prevResult\" contains no interface of the host: use \"open\", or put firewall after bridge or ptp",
        )
    })
}

/// Applies the policy to the pod's addresses.
///
/// # Errors
/// Code 4 if another existing pod has one of the addresses.
pub fn add(
    nft: &mut nft::Handle,
    call: &Call,
    conf: &FirewallConf,
    policy: IngressPolicy,
    bridge: &str,
    addresses: &[IpAddr],
) -> Result<()> {
    MAPS.add(nft, call, &entries(conf, policy, bridge, addresses))?;
    // The bridge gets a transaction of its own, because an earlier pod has usually added it, which
    // is no error.
    let mut transaction = Transaction::new(TABLE);
    transaction.add_elements(BRIDGES, &[Key::interface(bridge).into()]);
    ignore_existing(nft.commit(&transaction))
}

/// Describes what [`add`] adds.
pub fn describe(
    contents: &mut Contents,
    call: &Call,
    conf: &FirewallConf,
    policy: IngressPolicy,
    bridge: &str,
    addresses: &[IpAddr],
) {
    MAPS.describe(contents, call, &entries(conf, policy, bridge, addresses));
    contents.want(BRIDGES, Key::interface(bridge).into(), None);
}

/// For each address, the element that jumps to the chain of the policy.
fn entries(
    conf: &FirewallConf,
    policy: IngressPolicy,
    bridge: &str,
    addresses: &[IpAddr],
) -> Vec<JumpEntry> {
    let entry = |address: &IpAddr| {
        let (map, key) = key(*address);
        JumpEntry {
            map,
            key,
            chain: chain(conf, policy, bridge),
            rules: rules(conf, policy, bridge),
        }
    };
    addresses.iter().map(entry).collect()
}

/// Removes the policy of the attachment.
pub fn remove(nft: &mut nft::Handle, call: &Call) -> Result<()> {
    // Without keys, all elements are searched for the attachment's: DEL need not have the
    // addresses.
    MAPS.remove(nft, call, None)?;
    remove_unused_bridges(nft)
}

/// Removes the policies of the network's attachments that are no longer valid.
pub fn gc(nft: &mut nft::Handle, call: &Call) -> Result<()> {
    MAPS.gc(nft, call)?;
    remove_unused_bridges(nft)
}

/// Checks that the policy applies to all addresses.
///
/// # Errors
/// Code 999 for the first element or rule that is missing.
pub fn check(
    nft: &mut nft::Handle,
    call: &Call,
    conf: &FirewallConf,
    policy: IngressPolicy,
    bridge: &str,
    addresses: &[IpAddr],
) -> Result<()> {
    for address in addresses {
        let (map, key) = key(*address);
        if !MAPS.contains(nft, call, map, &key)? {
            return Err(check_failed(format!(
                "\"ingressPolicy\" does not apply to {address}: missing in `nft list map inet {NAME} {map}`"
            )));
        }
    }
    let member = nft
        .element(TABLE, BRIDGES, &Key::interface(bridge))
        .map_err(kernel)?;
    if member.is_none() {
        return Err(check_failed(format!(
            "\"ingressPolicy\": {bridge} is missing in `nft list set inet {NAME} {BRIDGES}`"
        )));
    }
    let found = nft.rules(TABLE).map_err(kernel)?;
    let base_rules = MAPS.first_rules.len() + MAPS.maps.len();
    let own_chain = chain(conf, policy, bridge);
    for (chain, expected) in [
        (MAPS.base_chain, base_rules),
        (&own_chain, rules(conf, policy, bridge).len()),
    ] {
        let count = found.iter().filter(|rule| rule.chain == chain).count();
        if count < expected {
            return Err(check_failed(format!(
                "\"ingressPolicy\": {count} of {expected} rules in `nft list chain inet {NAME} {chain}`"
            )));
        }
    }
    Ok(())
}

/// Removes bridges without a chain from the set.
fn remove_unused_bridges(nft: &mut nft::Handle) -> Result<()> {
    let removed = nft.commit_with_retry(TABLE, |nft, transaction| {
        let generation = nft.generation()?;
        let chains = nft.chains(TABLE)?;
        let mut unused = Vec::new();
        for member in nft.elements(TABLE, BRIDGES)? {
            // The name of a policy's chain ends with its bridge: see `chain`.
            let suffix = format!("-{}", member.key.as_interface().unwrap_or_default());
            let is_used = chains
                .iter()
                .any(|chain| chain.name.starts_with(CHAIN_PREFIX) && chain.name.ends_with(&suffix));
            if !is_used {
                unused.push(member.key.into());
            }
        }
        // The commit fails if the ruleset has changed since it was read: a concurrent ADD may have
        // added a chain.
        transaction.require_generation(generation);
        transaction.delete_elements(BRIDGES, &unused);
        Ok(())
    });
    match removed {
        // The concurrent call that changes the table removes them.
        Err(error) if error.is_concurrent_change() => Ok(()),
        outcome => outcome.map_err(kernel),
    }
}

/// The name of the chain of a policy and a bridge. The name depends on the rules, so that a new
/// configuration uses a new chain.
fn chain(conf: &FirewallConf, policy: IngressPolicy, bridge: &str) -> String {
    let policy = match policy {
        IngressPolicy::SameBridge => "same-bridge",
        IngressPolicy::Isolated => "isolated",
    };
    match conf.cluster_cidrs.as_slice() {
        [] => format!("{CHAIN_PREFIX}{policy}-{bridge}"),
        cidrs => {
            let digest = identity::digest(&format!("{cidrs:?}"), 8);
            format!("{CHAIN_PREFIX}{policy}-{digest}-{bridge}")
        }
    }
}

/// The rules of a policy's chain: they drop packets from all bridges with a policy and from the
/// pods of other nodes. `same-bridge` first exempts the pod's own bridge.
fn rules(conf: &FirewallConf, policy: IngressPolicy, bridge: &str) -> Vec<Expr> {
    let mut rules = Vec::new();
    if policy == IngressPolicy::SameBridge {
        rules.push(Expr::input_interface(bridge, Op::Equal).then(Expr::return_from_chain()));
    }
    rules.push(Expr::input_interface_in_set(BRIDGES).then(Expr::drop_packet()));
    rules.extend(
        conf.cluster_cidrs
            .iter()
            .map(|cidr| Expr::source(*cidr, Op::Equal).then(Expr::drop_packet())),
    );
    rules
}

/// The map and the key for an address of the pod.
fn key(address: IpAddr) -> (&'static str, Key) {
    let map = if address.is_ipv4() { IPV4 } else { IPV6 };
    (map, Key::from(address))
}
