//! The sets and chains of the source check in `bridge heddle_cni`.
//!
//! The base chain accepts ordinary packets whose port, MAC and address are in `sources4` or
//! `sources6`. All other frames from checked ports go through `sources-check`, which hands IPv6 on
//! to `sources-check-ipv6`. A pod with other ranges has its own chain, which only its frames
//! traverse. Frames that no rule accepts end up in `sources-check-drop`, which counts them.
//!
//! A pod's *other ranges* are additional source addresses that the operator has allowed it to use.
//! The *target* of a neighbour advertisement is the address being advertised.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use ipnetwork::IpNetwork;
use netlink::nft::FrameSource::{ArpFrame, ArpSender, Ipv4, Ipv6, NeighbourAdvertisement};
use netlink::nft::{DynamicSet, Expr, FrameSource, Handle, Hook, Op, Transaction, Type};

use crate::shared::shared_table::{BRIDGE_TABLE as TABLE, TablePart};

/// The ports whose frames are checked.
pub const PORTS: &str = "source_ports";
/// Ports whose frames for duplicate address detection and MLD snooping are not forwarded.
pub const QUIET_PORTS: &str = "quiet_ports";
/// Ports that may use only the link-local address derived from their MAC.
pub const STRICT_PORTS: &str = "strict_ports";
pub const MACS: &str = "source_macs";
pub const IPV4: &str = "sources4";
pub const IPV6: &str = "sources6";
/// A copy of [`IPV6`], for matching the targets of neighbour advertisements. nft 1.0.6 has no name
/// for that field, and can load a saved rule that uses it only if the set is typed as raw bytes.
pub const TARGETS: &str = "source_targets";
/// Maps a port to the chain for its other ranges.
pub const RANGES: &str = "source_ranges";
/// Per-port counts of dropped frames, for ports that had a drop within [`DROPS_TIMEOUT`].
const DROPS: &str = "source_drops";
const DROPS_TIMEOUT: Duration = Duration::from_secs(60);
/// `BR_MAX_PORTS`, net/bridge/br_private.h.
const MAX_PORTS: u32 = 1024;
/// The sets whose elements belong to an attachment.
pub const OWNED_SETS: [&str; 8] = [
    PORTS,
    QUIET_PORTS,
    STRICT_PORTS,
    MACS,
    IPV4,
    IPV6,
    TARGETS,
    RANGES,
];

pub const BASE_CHAIN: &str = "sources";
const CHECK_CHAIN: &str = "sources-check";
const IPV6_CHAIN: &str = "sources-check-ipv6";
/// For IPv6 packets with a valid source: checks the target of neighbour advertisements.
const TARGET_CHAIN: &str = "sources-check-target";
/// The chain for neighbour advertisements whose source address is valid.
const ADVERTISEMENT_CHAIN: &str = "sources-check-advertisement";
const DROP_CHAIN: &str = "sources-check-drop";

/// All of the source check's objects.
pub const PART: TablePart = TablePart {
    chains: &[
        BASE_CHAIN,
        CHECK_CHAIN,
        IPV6_CHAIN,
        TARGET_CHAIN,
        ADVERTISEMENT_CHAIN,
        DROP_CHAIN,
    ],
    prefix: CHECK_CHAIN,
    sets: &[
        PORTS,
        QUIET_PORTS,
        STRICT_PORTS,
        MACS,
        IPV4,
        IPV6,
        TARGETS,
        RANGES,
        DROPS,
    ],
};

/// `ETH_P_IP`, `ETH_P_ARP` and `ETH_P_IPV6`, include/uapi/linux/if_ether.h.
const ETHER_TYPE_IPV4: u16 = 0x0800;
const ETHER_TYPE_ARP: u16 = 0x0806;
const ETHER_TYPE_IPV6: u16 = 0x86dd;
/// ICMPv6 message types (RFC 4861, section 4; RFC 2710, section 3.1; RFC 3810, section 5).
const MLD_REPORT: u8 = 131;
const MLD_DONE: u8 = 132;
const ROUTER_SOLICITATION: u8 = 133;
const ROUTER_ADVERTISEMENT: u8 = 134;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const REDIRECT: u8 = 137;
const MLD2_REPORT: u8 = 143;
/// Ports of DHCP (RFC 2131, section 4.1; RFC 8415, section 7.2).
const DHCP_SERVER: u16 = 67;
const DHCP_CLIENT: u16 = 68;
const DHCPV6_SERVER: u16 = 547;
const DHCPV6_CLIENT: u16 = 546;

/// The number of rules in the base chain. ADD uses this count to tell whether the shared rules are
/// complete.
const BASE_RULES: usize = 3;

/// Adds the shared sets and rules to the transaction, unless the table already has them. If the
/// base chain has the wrong number of rules, as after `nft flush table`, it may let everything
/// pass, so we rewrite it.
pub fn ensure(nft: &mut Handle, transaction: &mut Transaction) -> netlink::Result<()> {
    if is_complete(nft)? {
        return Ok(());
    }
    // From here on, any change to the ruleset fails the commit and makes us reread the table.
    // Otherwise two calls could both create everything.
    transaction.require_generation(nft.generation()?);
    if is_complete(nft)? {
        return Ok(());
    }
    let mut definitions = Transaction::new(TABLE);
    create(&mut definitions);
    transaction.redefine(&definitions, &nft.definitions(TABLE)?);
    Ok(())
}

fn is_complete(nft: &mut Handle) -> netlink::Result<bool> {
    // A base chain's use count equals its number of rules.
    let base_chain = nft.chain(TABLE, BASE_CHAIN)?;
    Ok(base_chain.is_some_and(|chain| chain.uses as usize == BASE_RULES))
}

/// Creates the table with all sets, and with the chains that all pods share.
pub fn create(transaction: &mut Transaction) {
    transaction.add_table();
    for (name, key) in [
        (PORTS, Type::InterfaceName),
        (QUIET_PORTS, Type::InterfaceName),
        (STRICT_PORTS, Type::InterfaceName),
        (MACS, Type::InterfaceMac),
        (IPV4, Type::InterfaceMacIpv4),
        (IPV6, Type::InterfaceMacIpv6),
        (TARGETS, Type::InterfaceMacTarget),
    ] {
        transaction.add_set(name, key);
    }
    transaction.add_verdict_map(RANGES, Type::InterfaceName);
    transaction.add_dynamic_set(&DynamicSet {
        name: DROPS,
        key: Type::InterfaceName,
        size: MAX_PORTS,
        timeout: Some(DROPS_TIMEOUT),
    });
    for (name, hook, rules) in [
        (DROP_CHAIN, None, drop_rules()),
        (ADVERTISEMENT_CHAIN, None, advertisement_rules()),
        (TARGET_CHAIN, None, target_rules()),
        (IPV6_CHAIN, None, ipv6_rules()),
        (CHECK_CHAIN, None, check_rules()),
        (
            BASE_CHAIN,
            Some(Hook::BRIDGE_PREROUTING),
            base_rules().into(),
        ),
    ] {
        transaction.add_chain_with_rules(name, hook, rules);
    }
}

/// The name of the chain for the other ranges of a port.
pub fn range_chain(port: &str) -> String {
    format!("{CHECK_CHAIN}-{port}")
}

/// Creates the chain that accepts these ranges. Each rule has its range as a comment, for
/// `heddle trace`.
pub fn create_range_chain(transaction: &mut Transaction, name: &str, ranges: &[IpNetwork]) {
    transaction.add_regular_chain(name);
    // The chain may still hold rules from an earlier attachment with the same name.
    transaction.flush_chain(name);
    for (rule, range) in range_rules(ranges) {
        transaction.add_rule(name, rule, Some(&range.to_string()));
    }
}

/// The base chain's rules. Most packets match the accept rule for their family. Those two rules are
/// only a shortcut and must not accept anything that [`CHECK_CHAIN`] would drop, so they exclude
/// DHCP server ports and ICMPv6. `meta l4proto` finds ICMPv6 even behind extension headers.
fn base_rules() -> [Expr; BASE_RULES] {
    let ordinary_ipv4 = ipv4()
        .then(Expr::frame_source_in_set(Ipv4, IPV4))
        .then(Expr::source_port(DHCP_SERVER, Op::NotEqual));
    let ordinary_ipv6 = ipv6()
        .then(Expr::frame_source_in_set(Ipv6, IPV6))
        .then(Expr::source_port(DHCPV6_SERVER, Op::NotEqual))
        .then(Expr::not_icmpv6());
    [
        accept(ordinary_ipv4),
        accept(ordinary_ipv6),
        Expr::input_interface_in_set(PORTS).then(Expr::jump(CHECK_CHAIN)),
    ]
}

/// The rules for all frames of checked ports that the base chain has not accepted.
fn check_rules() -> Vec<Expr> {
    let valid = |source| Expr::frame_source_in_set(source, IPV4);
    let unspecified = IpNetwork::V4(Ipv4Addr::UNSPECIFIED.into());
    let without_address = || ipv4().then(within(Ipv4, unspecified));
    vec![
        Expr::protocol(ETHER_TYPE_IPV6).then(Expr::goto(IPV6_CHAIN)),
        counted_drop(ipv4().then(dhcp_reply_on_link(DHCP_SERVER, DHCP_CLIENT))),
        accept(ipv4().then(valid(Ipv4))),
        accept(arp().then(valid(ArpFrame)).then(valid(ArpSender))),
        // ARP probes (RFC 5227, section 2.1.1), DHCP clients, and IGMP reports (RFC 3376, section
        // 4.2.13).
        accept(arp_within(unspecified)),
        accept(without_address().then(Expr::udp_destination_port(DHCP_SERVER))),
        accept(without_address().then(Expr::igmp())),
        Expr::input_interface_vmap(RANGES),
        counted_drop(Expr::default()),
    ]
}

/// The rules for IPv6 packets from checked ports. Order matters: the first verdict wins.
fn ipv6_rules() -> Vec<Expr> {
    let unspecified = IpNetwork::V6(Ipv6Addr::UNSPECIFIED.into());
    let without_address = |message| icmpv6(message).then(within(Ipv6, unspecified));
    let quiet = |frames: Expr| {
        let frames = frames.then(Expr::input_interface_in_set(QUIET_PORTS));
        frames.then(Expr::drop_packet())
    };
    let detection = icmpv6(NEIGHBOUR_SOLICITATION).then(Expr::frame_address_in(Ipv6, unspecified));
    let mut rules = vec![
        counted_drop(ipv6().then(dhcp_reply_on_link(DHCPV6_SERVER, DHCPV6_CLIENT))),
        counted_drop(icmpv6(ROUTER_ADVERTISEMENT)),
        counted_drop(icmpv6(REDIRECT)),
        quiet(ipv6().then(Expr::solicited_node_report())),
        // For advertisements, try the ranges first, because the next rule accepts only the pod's
        // own addresses as targets.
        icmpv6(NEIGHBOUR_ADVERTISEMENT).then(Expr::input_interface_vmap(RANGES)),
        check_target(ipv6().then(Expr::frame_source_in_set(Ipv6, IPV6))),
        quiet(detection),
    ];
    // What an interface sends before it has an address (RFC 4862, section 5.4.2; RFC 4861, section
    // 4.1; RFC 3590, section 4).
    let early = [
        NEIGHBOUR_SOLICITATION,
        ROUTER_SOLICITATION,
        MLD_REPORT,
        MLD_DONE,
        MLD2_REPORT,
    ];
    rules.extend(early.map(|message| accept(without_address(message))));
    rules.extend([
        Expr::input_interface_vmap(RANGES),
        counted_drop(Expr::input_interface_in_set(STRICT_PORTS)),
        // Allow opaque link-local addresses, such as RFC 7217's. This doesn't let a pod use the
        // MAC-derived addresses of other pods or the bridge.
        check_target(
            ipv6()
                .then(Expr::frame_mac_in_set(Ipv6, MACS))
                .then(Expr::frame_address_is_opaque_link_local(Ipv6)),
        ),
        counted_drop(Expr::default()),
    ]);
    rules
}

/// The rules for IPv6 packets with a valid source: only neighbour advertisements need a further
/// check.
fn target_rules() -> Vec<Expr> {
    vec![
        icmpv6(NEIGHBOUR_ADVERTISEMENT).then(Expr::goto(ADVERTISEMENT_CHAIN)),
        Expr::accept(),
    ]
}

/// The rules that accept a neighbour advertisement only if its target is one of the pod's
/// addresses. They deliberately don't match on the protocol: nft 1.1 would then list the target as
/// an IPv6 address, which is not the type of [`TARGETS`].
fn advertisement_rules() -> Vec<Expr> {
    let opaque = Expr::frame_address_is_opaque_link_local(NeighbourAdvertisement);
    vec![
        accept(Expr::frame_source_in_set(NeighbourAdvertisement, TARGETS)),
        counted_drop(Expr::input_interface_in_set(STRICT_PORTS)),
        accept(Expr::frame_mac_in_set(Ipv6, MACS).then(opaque)),
        counted_drop(Expr::default()),
    ]
}

/// The rules that count a frame against its port and drop it. They have to be separate, because the
/// counting rule doesn't match if the set is full.
fn drop_rules() -> Vec<Expr> {
    vec![
        Expr::count_input_interface(DROPS),
        Expr::default().counted().then(Expr::drop_packet()),
    ]
}

/// The rules that accept frames with a source in one of `ranges`, each with its range.
fn range_rules(ranges: &[IpNetwork]) -> Vec<(Expr, IpNetwork)> {
    let mut rules = Vec::new();
    for &range in ranges {
        let of_range = if range.is_ipv4() {
            vec![
                accept(ipv4().then(within(Ipv4, range))),
                accept(arp_within(range)),
            ]
        } else {
            let source = || within(Ipv6, range);
            let target = || {
                let target = Expr::frame_address_in(NeighbourAdvertisement, range);
                icmpv6(NEIGHBOUR_ADVERTISEMENT).then(target)
            };
            // The first two rules must come before the third, whose chain drops advertisements for
            // any target other than the pod's own addresses.
            vec![
                accept(target().then(source())),
                // A proxy advertises with its own address (RFC 4861, section 7.2.8).
                accept(target().then(Expr::frame_source_in_set(Ipv6, IPV6))),
                check_target(ipv6().then(source())),
            ]
        };
        rules.extend(of_range.into_iter().map(|rule| (rule, range)));
    }
    rules
}

/// Matches a DHCP server's replies to clients on the bridge. Replies to a relay, and replies that
/// the node routes, count as ordinary packets.
fn dhcp_reply_on_link(server: u16, client: u16) -> Expr {
    Expr::udp_source_port(server)
        .then(Expr::udp_destination_port(client))
        .then(Expr::frame_is_for_other_hosts())
}

/// Matches a source whose MAC belongs to the port and whose address is in `range`.
fn within(source: FrameSource, range: IpNetwork) -> Expr {
    Expr::frame_address_in(source, range).then(Expr::frame_mac_in_set(source, MACS))
}

/// Matches ARP messages whose sender address is in `range`, and whose frame and sender MACs both
/// belong to the port.
fn arp_within(range: IpNetwork) -> Expr {
    let sender = arp().then(within(ArpSender, range));
    sender.then(Expr::frame_mac_in_set(ArpFrame, MACS))
}

fn ipv4() -> Expr {
    Expr::protocol(ETHER_TYPE_IPV4)
}

fn arp() -> Expr {
    Expr::protocol(ETHER_TYPE_ARP)
}

fn ipv6() -> Expr {
    Expr::protocol(ETHER_TYPE_IPV6)
}

fn icmpv6(message_type: u8) -> Expr {
    ipv6().then(Expr::icmpv6_type(message_type))
}

fn accept(frames: Expr) -> Expr {
    frames.then(Expr::accept())
}

/// The rule that passes these packets on to [`TARGET_CHAIN`].
fn check_target(packets: Expr) -> Expr {
    packets.then(Expr::goto(TARGET_CHAIN))
}

/// The rule that passes these frames on to [`DROP_CHAIN`]. `Expr::default()` stands for all frames.
fn counted_drop(frames: Expr) -> Expr {
    frames.then(Expr::goto(DROP_CHAIN))
}
