//! Drops unencrypted pod traffic to and from the peers that need encryption. This works even if the
//! WireGuard devices or their routes are missing, or the daemon is not running.
//!
//! The first barrier consists of reject routes, which catch packets for a peer's subnet when the
//! route through the tunnel is missing. The reject routes also make the `uplink_source` guard
//! refuse unencrypted packets from that subnet. With `encryption = "auto"`, they cover only the
//! peers' subnets, so that the host still reaches a site that overlaps the rest of the cluster
//! CIDRs.
//!
//! With `"required"`, the routes cover the whole cluster CIDRs, and there is a second barrier: an
//! nftables table drops pod packets on all interfaces except the pod bridge and the WireGuard
//! devices. Both barriers stay in place when the daemon exits.
//!
//! In either mode, the table restricts transit addresses: they can only be used inside the tunnels,
//! and only to reach the UDP ports that need them.
//!
//! A *prefilter* is a cheap rule that lets most packets skip the full checks.

use std::collections::BTreeSet;

use gossip::transit;
use ipnetwork::IpNetwork;
use netlink::Handle;
use netlink::nft::{self, Expr, Hook, IpFamily, Op, Transaction};
use node_api::config::{Config, Encryption};
use node_api::names::{BARRIER_METRIC, TUNNEL};
use node_api::tunnels::EncryptionMode;
use node_host::tables::ENCRYPTION_TABLE;
use tracing::info;

use super::handovers::UntrustedPeers;
use crate::nft::{KernelTable, ManagedTable};
use crate::overlay::reject_routes;
use crate::overlay::rule_comment::rule_comment;

const POSTROUTING: &str = "postrouting";
const PREROUTING: &str = "prerouting";
/// Ordinary pod traffic is accepted in these two chains, and so skips the remaining prefilters.
const TO_PODS: &str = "to-pods";
const FROM_PODS: &str = "from-pods";
const SENT: &str = "sent";
const RECEIVED: &str = "received";
/// Received packets for a transit address.
const TRANSIT: &str = "transit";
const LOOPBACK: &str = "lo";

/// Writes the barriers for the peers that the previous daemon knew, and removes the barriers that
/// the configuration does not need. Returns whether anything changed.
pub fn apply_at_start(config: &Config, mode: EncryptionMode) -> netlink::Result<bool> {
    let peers = UntrustedPeers::load(config);
    let relayed_port = peers.relayed_port(config, mode);
    let has_changed_routes =
        apply_routes(&mut Handle::new()?, config, relayed_port, &peers.subnets)?;
    let mut table = KernelTable::unmonitored(ENCRYPTION_TABLE)?;
    let has_changed_rules = apply_rules(&mut table, config, relayed_port)?;
    Ok(has_changed_routes || has_changed_rules)
}

/// Removes all barriers. Returns whether there were any.
pub fn remove() -> netlink::Result<bool> {
    let routes = reject_routes::replace(&mut Handle::new()?, &[], BARRIER_METRIC)?;
    let had_table = KernelTable::unmonitored(ENCRYPTION_TABLE)?.delete()?;
    Ok(routes > 0 || had_table)
}

pub(super) fn needs_table(config: &Config, relayed_port: Option<u16>) -> bool {
    config.encryption == Encryption::Required || relayed_port.is_some()
}

/// Returns how many unencrypted packets the nftables table has dropped since it was created, as
/// (sent, received).
pub fn unencrypted_drops(nft: &mut nft::Handle) -> netlink::Result<(u64, u64)> {
    let mut count = |chain| -> netlink::Result<u64> {
        let rules = nft.rule_handles(ENCRYPTION_TABLE, chain)?;
        Ok(rules.iter().map(|rule| rule.packets).sum())
    };
    Ok((count(SENT)?, count(RECEIVED)?))
}

/// Writes or removes the routes that reject unencrypted packets. `subnets` are the subnets of the
/// peers that need encryption. Returns whether anything changed.
pub(super) fn apply_routes(
    route: &mut Handle,
    config: &Config,
    relayed_port: Option<u16>,
    subnets: &BTreeSet<IpNetwork>,
) -> netlink::Result<bool> {
    let mut cidrs = match config.encryption {
        Encryption::Required => config.cluster_cidrs.clone(),
        Encryption::Auto => subnets.iter().copied().collect(),
    };
    cidrs.extend(relayed_port.map(|_| transit::PREFIX));
    let count = reject_routes::replace(route, &cidrs, BARRIER_METRIC)?;
    if count > 0 {
        info!(count, "updated the routes that block unencrypted packets");
    }
    Ok(count > 0)
}

/// Writes or removes the table. Returns whether anything changed.
pub fn apply_rules(
    table: &mut impl ManagedTable,
    config: &Config,
    relayed_port: Option<u16>,
) -> netlink::Result<bool> {
    let has_changed = if needs_table(config, relayed_port) {
        table.verify_or_replace(|transaction| fill(transaction, config, relayed_port))?
    } else {
        table.delete()?
    };
    if has_changed {
        info!("updated the rules that block unencrypted packets");
    }
    Ok(has_changed)
}

fn fill(transaction: &mut Transaction, config: &Config, relayed_port: Option<u16>) {
    // Only add this chain if it gets rules, because even an empty base chain slows every packet.
    if config.encryption == Encryption::Required {
        transaction.add_base_chain(POSTROUTING, Hook::LAST_POSTROUTING);
    }
    transaction.add_base_chain(PREROUTING, Hook::EARLY_RAW_PREROUTING);
    for chain in [TO_PODS, FROM_PODS, SENT, RECEIVED] {
        transaction.add_regular_chain(chain);
    }
    if relayed_port.is_some() {
        transaction.add_regular_chain(TRANSIT);
    }
    let rules = match config.encryption {
        Encryption::Required => rules(config, relayed_port),
        Encryption::Auto => [
            transit_prefilters(relayed_port),
            transit_rules(config, relayed_port),
        ]
        .concat(),
    };
    let comment = rule_comment(&rules);
    for (chain, rule) in rules {
        transaction.add_rule(chain, rule, Some(&comment));
    }
}

/// Returns all rules for `encryption = "required"` in order, each with the name of its chain.
fn rules(config: &Config, relayed_port: Option<u16>) -> Vec<(&'static str, Expr)> {
    let accept = |rule: Expr| rule.then(Expr::accept());
    let drop = |rule: Expr| rule.counted().then(Expr::drop_packet());
    let mut rules = sent_prefilters(config);
    rules.extend(received_prefilters(config, relayed_port));
    rules.extend(transit_rules(config, relayed_port));
    // Packets on the tunnels, the bridge and the loopback interface pass.
    rules.push((
        SENT,
        accept(Expr::output_interface_prefix(TUNNEL, Op::Equal)),
    ));
    rules.push((
        RECEIVED,
        accept(Expr::input_interface_prefix(TUNNEL, Op::Equal)),
    ));
    for name in [config.bridge.as_str(), LOOPBACK] {
        rules.push((SENT, accept(Expr::output_interface(name, Op::Equal))));
        rules.push((RECEIVED, accept(Expr::input_interface(name, Op::Equal))));
    }

    // On all other interfaces, drop outgoing packets to pods, and packets from pods that weren't
    // masqueraded.
    let cidrs = || config.cluster_cidrs.iter().copied();
    rules.extend(cidrs().map(|cidr| (SENT, drop(Expr::destination(cidr, Op::Equal)))));
    if config.masquerade {
        // Replies to hosts that have a route to the pods are not masqueraded.
        rules.push((SENT, accept(Expr::ct_direction_reply())));
        // Accept packets from an encrypted peer's pods to a port that this host publishes (by DNAT)
        // for a container outside Heddle's network. These packets are not masqueraded either.
        let published =
            Expr::ct_status_dnat().then(Expr::input_interface_prefix(TUNNEL, Op::Equal));
        rules.push((SENT, accept(published)));
        let excluded = config.masquerade_exclude.iter();
        rules
            .extend(excluded.map(|network| (SENT, accept(Expr::destination(*network, Op::Equal)))));
        rules.extend(cidrs().map(|cidr| (SENT, drop(Expr::source(cidr, Op::Equal)))));
    }

    // On those other interfaces, also drop incoming pod packets and VXLAN packets for this node.
    let vxlan = Expr::vxlan(config.vxlan_port, config.vni);
    rules.push((
        RECEIVED,
        drop(vxlan.then(Expr::destination_is_remote(Op::NotEqual))),
    ));
    rules.extend(cidrs().map(|cidr| (RECEIVED, drop(Expr::source(cidr, Op::Equal)))));
    rules
}

/// The prefilters for [`SENT`]. They select every packet that it might drop, and few others.
fn sent_prefilters(config: &Config) -> Vec<(&'static str, Expr)> {
    let mut rules = Vec::new();
    for &cidr in &config.cluster_cidrs {
        let to_pods = Expr::may_go_to(cidr).then(Expr::goto(TO_PODS));
        rules.push((POSTROUTING, to_pods));
        let from_pods = Expr::may_come_from(cidr).then(Expr::goto(SENT));
        rules.push((POSTROUTING, from_pods));
    }
    let exposed = Expr::output_interface_prefix(TUNNEL, Op::NotEqual).nor_named(&config.bridge);
    rules.push((TO_PODS, exposed.then(Expr::goto(SENT))));
    rules
}

/// The prefilters for [`RECEIVED`].
///
/// [`FROM_PODS`] accepts everything from the tunnels and the bridge, so packets with a transit
/// address must not reach it. Transit addresses are IPv6, which lets IPv4 skip their prefilters.
fn received_prefilters(config: &Config, relayed_port: Option<u16>) -> Vec<(&'static str, Expr)> {
    let (ipv4, ipv6): (Vec<IpNetwork>, Vec<IpNetwork>) =
        config.cluster_cidrs.iter().partition(|cidr| cidr.is_ipv4());
    let prefilter = |packets: Expr, target| (PREROUTING, packets.then(Expr::goto(target)));
    let mut rules = Vec::new();
    for cidr in ipv4 {
        let from_pods = Expr::may_come_from(cidr).then(Expr::may_be_of(IpFamily::Ipv4));
        rules.push(prefilter(from_pods, FROM_PODS));
    }
    rules.push(prefilter(
        Expr::destination_port(config.vxlan_port),
        RECEIVED,
    ));
    rules.extend(transit_prefilters(relayed_port));
    for cidr in ipv6 {
        rules.push(prefilter(Expr::may_come_from(cidr), FROM_PODS));
    }
    let exposed = Expr::input_interface_prefix(TUNNEL, Op::NotEqual).nor_named(&config.bridge);
    rules.push((FROM_PODS, exposed.then(Expr::goto(RECEIVED))));
    rules
}

/// The prefilters for the packets with a transit address, or none if there are no relays.
fn transit_prefilters(relayed_port: Option<u16>) -> Vec<(&'static str, Expr)> {
    if relayed_port.is_none() {
        return Vec::new();
    }
    let packets = [Expr::may_go_to, Expr::may_come_from].map(|may| may(transit::PREFIX));
    packets
        .map(|packets| (PREROUTING, packets.then(Expr::goto(RECEIVED))))
        .into()
}

/// Returns the rules that confine the transit addresses, or none if there are no relays. A relay
/// can send from any address on its lane, so packets from those addresses must not reach pods or
/// the host's other services.
fn transit_rules(config: &Config, relayed_port: Option<u16>) -> Vec<(&'static str, Expr)> {
    let Some(relayed_port) = relayed_port else {
        return Vec::new();
    };
    // These rules have no counters, so `unencrypted_drops` does not include their packets.
    let drop = |rule: Expr| rule.then(Expr::drop_packet());
    let mut rules = vec![
        (
            RECEIVED,
            Expr::destination(transit::PREFIX, Op::Equal).then(Expr::goto(TRANSIT)),
        ),
        (RECEIVED, drop(Expr::source(transit::PREFIX, Op::Equal))),
        (
            TRANSIT,
            Expr::input_interface(LOOPBACK, Op::Equal).then(Expr::accept()),
        ),
        (
            TRANSIT,
            drop(Expr::input_interface_prefix(TUNNEL, Op::NotEqual)),
        ),
        (TRANSIT, drop(Expr::source(transit::PREFIX, Op::NotEqual))),
        // Otherwise a relay would keep conntrack state for every pair of nodes.
        (
            TRANSIT,
            Expr::destination_is_remote(Op::Equal).then(Expr::notrack()),
        ),
    ];
    // Transit addresses are only used by gossip, probes, and the WireGuard device that carries
    // relayed packets.
    let accepted = [relayed_port, config.gossip_port, config.probe_port]
        .into_iter()
        .map(Expr::udp_destination_port)
        .chain([Expr::packet_too_big()]);
    rules.extend(accepted.map(|packets| (TRANSIT, packets.then(Expr::accept()))));
    rules.push((TRANSIT, Expr::drop_packet()));
    rules
}
