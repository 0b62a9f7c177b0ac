//! `ingressPolicy`: drops new connections to a pod from other pods, depending on the bridge from
//! which they arrive. With `clusterCIDRs`, this includes pods on other nodes. Other connections
//! from outside the node are not affected.
//!
//! Frames between ports of the same bridge reach the base chain only if
//! `net.bridge.bridge-nf-call-iptables` is 1. The daemon's conflist therefore combines the
//! `isolated` policy with the `bridge` plugin's `portIsolation`.
//!
//! The `firewall` base chain in `inet heddle_cni` looks up the destination address in a verdict
//! map. For a pod with a policy, the map jumps to the chain for that pod's bridge and policy. The
//! `firewall_bridges` set lists every bridge that has such a chain.

use std::net::IpAddr;

use cni::{AddResult, Call, Error, Result, identity};
use netlink::Handle;
use netlink::nft::{self, Expr, Hook, IpFamily, Key, Op, Transaction, Type};

use super::conf::{FirewallConf, IngressPolicy};
use crate::shared::contents::Contents;
use crate::shared::error::{ignore_concurrent_change, ignore_existing, kernel};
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

/// Returns the name of the pod's bridge. If there is no bridge, as with `ptp`, the pod's host link
/// stands in for it.
///
/// # Errors
/// Code 7 if `prevResult` lists no host link, in which case the pod's packets bypass the host's
/// rules.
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
    // Add the bridge in a separate transaction: an earlier pod has usually added it already, and
    // that error must not abort the rest.
    let mut transaction = Transaction::new(TABLE);
    transaction.add_elements(BRIDGES, &[Key::interface(bridge).into()]);
    ignore_existing(nft.commit(&transaction))
}

/// Adds the objects that [`add`] would write to `contents`, for a repair.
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

/// Returns one map element per address, each jumping to the policy's chain.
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

/// Removes the attachment's policy.
pub fn remove(nft: &mut nft::Handle, call: &Call) -> Result<()> {
    // DEL may not know the addresses, so pass no keys and search all elements by owner.
    MAPS.remove(nft, call, None)?;
    remove_unused_bridges(nft)
}

/// Removes the policies of the network's stale attachments.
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

/// Removes bridges that no longer have a policy chain from the set.
fn remove_unused_bridges(nft: &mut nft::Handle) -> Result<()> {
    let removed = nft.commit_with_retry(TABLE, |nft, transaction| {
        let generation = nft.generation()?;
        let chains = nft.chains(TABLE)?;
        let mut unused = Vec::new();
        for member in nft.elements(TABLE, BRIDGES)? {
            // A policy chain's name ends with the bridge's name; see `chain`.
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
    ignore_concurrent_change(removed)
}

/// The chain name for a policy and a bridge. It depends on the rules, so a changed configuration
/// gets a new chain.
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

/// The rules in a policy chain. They drop packets from every bridge that has a policy, and from
/// pods on other nodes. `same-bridge` exempts the pod's own bridge first.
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

/// The map and key for one of the pod's addresses.
fn key(address: IpAddr) -> (&'static str, Key) {
    let map = if address.is_ipv4() { IPV4 } else { IPV6 };
    (map, Key::from(address))
}
