//! Translates iptables matches and targets to [`Step`]s, for both iptables-nft and iptables-legacy.
//!
//! An extension has a name, a revision, and its options in a C structure, here called `info`. The
//! structures are in include/uapi/linux/netfilter/xt_NAME.h. A decoder returns `None` if `info` is
//! too short for its structure.
//!
//! A match that is not evaluated becomes a constant or varying `Step::Condition`.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use netlink::netfilter::{NFPROTO_IPV6, XT_CONNTRACK_STATE};
use netlink::raw::{ip, text, u32_at};

use super::bits::Truth;
use super::steps::{Field, Header, SCRATCH, SetId, Step, Verdict, compare_masked, has_any_bit};

/// Stateless matches whose result is the same for all packets in a direction, or only changes with
/// the time of day.
const CONSTANT: [&str; 20] = [
    "ah",
    "cgroup",
    "connlabel",
    "connmark",
    "devgroup",
    "dscp",
    "esp",
    "helper",
    "hl",
    "icmp",
    "icmp6",
    "iprange",
    "ipv6header",
    "ipvs",
    "mac",
    "pkttype",
    "policy",
    "time",
    "tos",
    "ttl",
];
/// Stateless matches whose result varies from packet to packet.
const VARYING: [&str; 8] = [
    "bpf",
    "connbytes",
    "cpu",
    "ecn",
    "length",
    "string",
    "tcpmss",
    "u32",
];

/// The length of the two port ranges at the start of `struct xt_tcp` and `struct xt_udp`.
const PORT_RANGES_LENGTH: usize = 8;

/// Translates a match to steps. An unknown or undecodable match counts as a per-packet effect.
pub(super) fn condition(name: &str, revision: u32, info: &[u8]) -> Vec<Step> {
    const XT_RPFILTER_INVERT: u8 = 1 << 3;
    let steps = match name {
        "comment" => Some(vec![Step::Comment(text(info))]),
        "addrtype" => Some(address_type(revision, info)),
        "physdev" => Some(depends_on(Field::Port)),
        // These need an IPv6 extension header, and such packets never take the fast path.
        "frag" | "rt" => Some(between_pods(false)),
        "rpfilter" => info
            .first()
            .map(|flags| between_pods(flags & XT_RPFILTER_INVERT == 0)),
        "set" => ipset(info),
        "mark" => mark(info),
        "sctp" => sctp(info),
        "conntrack" => conntrack(revision, info),
        "state" => state(info),
        "tcp" => tcp(info),
        "udp" => udp(info),
        "multiport" => multiport(info),
        _ if CONSTANT.contains(&name) => Some(vec![Step::Condition(Truth::Constant)]),
        _ if VARYING.contains(&name) => Some(vec![Step::Condition(Truth::Varying)]),
        _ => None,
    };
    steps.unwrap_or_else(|| vec![Step::Effect(name.to_owned())])
}

/// Translates a target in a table of `family` (`NFPROTO_…`). An unknown target counts as a
/// per-packet effect.
pub(super) fn target(name: &str, revision: u32, info: &[u8], family: u8) -> Vec<Step> {
    let step = match name {
        "REJECT" => Step::Verdict(Verdict::Refuse),
        "DNAT" => Step::Translate(
            dnat_destination(revision, info, family)
                .into_iter()
                .collect(),
        ),
        // `struct xt_connmark_tginfo1` starts with the bits to set. Without any, the target only
        // copies or clears marks.
        "CONNMARK" if u32_at(info, 0) == Some(0) => {
            let load = Step::Load(SCRATCH, Field::BetweenPods(0));
            return vec![load, Step::Assign(Some(SCRATCH))];
        }
        // `None`: the value doesn't come from a register, and counts as the same for all packets.
        "CLASSIFY" | "CONNMARK" | "MARK" => Step::Assign(None),
        _ => Step::Effect(name.to_owned()),
    };
    if matches!(name, "DNAT" | "NETMAP" | "SNAT") {
        let range = nat_range(revision, info, family);
        let addresses = range.map(|(first, last, _)| first.to_vec()..=last.to_vec());
        return vec![Step::NewAddress(addresses), step];
    }
    vec![step]
}

/// A NAT target's first and last address, and its first port or 0. Revision 0 for IPv4 has a
/// `struct nf_nat_ipv4_multi_range_compat`, and the others have a `struct nf_nat_range`.
fn nat_range(revision: u32, info: &[u8], family: u8) -> Option<(&[u8], &[u8], u16)> {
    let (first, last, port, length) = match (family, revision) {
        (NFPROTO_IPV6, _) => (4, 20, 36, 16),
        (_, 0) => (8, 12, 16, 4),
        _ => (4, 20, 36, 4),
    };
    let address = |offset: usize| info.get(offset..offset + length);
    Some((
        address(first)?,
        address(last)?,
        u16::from_be(u16_at(info, port)?),
    ))
}

/// The `DNAT` target's first address and port; `None` if it has no port.
fn dnat_destination(revision: u32, info: &[u8], family: u8) -> Option<SocketAddr> {
    let (address, _, port) = nat_range(revision, info, family)?;
    (port != 0).then_some(SocketAddr::new(ip(address)?, port))
}

/// Returns the steps for a constant condition whose result is only known for packets between pods.
fn between_pods(matches: bool) -> Vec<Step> {
    has_any_bit(Field::BetweenPods(matches.into()), &[0xff; 4], false).into()
}

/// Returns the steps for a condition that we can't evaluate, but that is known to depend on
/// `field`.
fn depends_on(field: Field) -> Vec<Step> {
    vec![Step::Load(SCRATCH, field), Step::Test(SCRATCH)]
}

/// Decodes the `addrtype` match (`struct xt_addrtype_info_v1`).
fn address_type(revision: u32, info: &[u8]) -> Vec<Step> {
    const SOURCE_TYPES_OFFSET: usize = 0;
    const DESTINATION_TYPES_OFFSET: usize = 2;
    const FLAGS_OFFSET: usize = 4;
    const XT_ADDRTYPE_LOCAL: u16 = 1 << 2;
    // The types are bit masks, and 0 means that the rule has no condition on that address.
    if u16_at(info, SOURCE_TYPES_OFFSET) != Some(0) {
        return depends_on(Field::Origin);
    }
    // A plain `--dst-type LOCAL`, which ufw uses to pass packets on to its port rules.
    let selects_local_destinations = revision == 1
        && u16_at(info, DESTINATION_TYPES_OFFSET) == Some(XT_ADDRTYPE_LOCAL)
        && u32_at(info, FLAGS_OFFSET) == Some(0);
    if !selects_local_destinations {
        return vec![Step::Condition(Truth::Constant)];
    }
    let is_inverted = false;
    // `Field::IsLocal` is one byte, which is 1 for an address of the host. The arguments are the
    // mask and the value.
    compare_masked(Field::IsLocal, &[1], &[1], is_inverted).into()
}

/// Decodes the `set` match, whose `struct xt_set_info` starts with the set's index. We don't
/// evaluate the lookup, but `Step::Set` records the set because its elements may have counters.
fn ipset(info: &[u8]) -> Option<Vec<Step>> {
    let set = SetId::Ipset(u16_at(info, 0)?);
    Some(vec![Step::Condition(Truth::Constant), Step::Set(set)])
}

/// Decodes the `mark` match (`struct xt_mark_mtinfo1`).
fn mark(info: &[u8]) -> Option<Vec<Step>> {
    let value = info.get(..4)?;
    let mask = info.get(4..8)?;
    let is_inverted = *info.get(8)? != 0;
    Some(compare_masked(Field::Mark, mask, value, is_inverted).into())
}

/// Decodes the `sctp` match (`struct xt_sctp_info`).
fn sctp(info: &[u8]) -> Option<Vec<Step>> {
    const DESTINATION_PORTS_OFFSET: usize = 0;
    const SOURCE_PORTS_OFFSET: usize = 4;
    const FLAGS_OFFSET: usize = 284;
    const INVERTED_FLAGS_OFFSET: usize = 288;
    const XT_SCTP_SRC_PORTS: u32 = 1;
    const XT_SCTP_DEST_PORTS: u32 = 2;
    const XT_SCTP_CHUNK_TYPES: u32 = 4;
    let flags = u32_at(info, FLAGS_OFFSET)?;
    let inverted = u32_at(info, INVERTED_FLAGS_OFFSET)?;
    let mut steps = Vec::new();
    for (port, flag, offset) in [
        (Field::SOURCE_PORT, XT_SCTP_SRC_PORTS, SOURCE_PORTS_OFFSET),
        (
            Field::DESTINATION_PORT,
            XT_SCTP_DEST_PORTS,
            DESTINATION_PORTS_OFFSET,
        ),
    ] {
        if flags & flag != 0 {
            let range = port_range_at(info, offset)?;
            steps.extend(port_in(port, &[range], inverted & flag != 0));
        }
    }
    // Chunk types differ between the packets of a connection.
    if flags & XT_SCTP_CHUNK_TYPES != 0 {
        steps.push(Step::Condition(Truth::Varying));
    }
    Some(steps)
}

/// Decodes the `conntrack` match (`struct xt_conntrack_mtinfo1` to `3`).
fn conntrack(revision: u32, info: &[u8]) -> Option<Vec<Step>> {
    const FLAGS_OFFSET: usize = 146;
    const INVERTED_FLAGS_OFFSET: usize = 148;
    const STATES_OFFSET: usize = 150;
    const XT_CONNTRACK_STATE_ALIAS: u16 = 1 << 13;
    let flags = u16_at(info, FLAGS_OFFSET)?;
    let inverted = u16_at(info, INVERTED_FLAGS_OFFSET)?;
    // The first revision has only one byte for the states.
    let states = match revision {
        1 => u16::from(*info.get(STATES_OFFSET)?),
        _ => u16_at(info, STATES_OFFSET)?,
    };
    let mut steps = Vec::new();
    if flags & XT_CONNTRACK_STATE != 0 {
        let is_inverted = inverted & XT_CONNTRACK_STATE != 0;
        steps.extend(has_any_bit(
            Field::IptablesState,
            &states.to_ne_bytes(),
            is_inverted,
        ));
    }
    // The other options, such as `--ctorigdst`, are not evaluated. The alias flag only means that
    // the rule was written as `-m state`.
    let has_other_options = flags & !(XT_CONNTRACK_STATE | XT_CONNTRACK_STATE_ALIAS) != 0;
    if has_other_options {
        steps.push(Step::Condition(Truth::Constant));
    }
    Some(steps)
}

/// Decodes the `state` match, whose `struct xt_state_info` is just a state mask.
fn state(info: &[u8]) -> Option<Vec<Step>> {
    let states = u32_at(info, 0)?;
    // iptables inverts the mask for `! --state`.
    let is_inverted = false;
    Some(has_any_bit(Field::State, &states.to_ne_bytes(), is_inverted).into())
}

/// Decodes the `tcp` match (`struct xt_tcp`).
fn tcp(info: &[u8]) -> Option<Vec<Step>> {
    const XT_TCP_INV_FLAGS: u8 = 4;
    /// The flags byte in the TCP header (RFC 9293, section 3.1).
    const TCP_FLAGS: Field = Field::Header(Header::Transport, 13, 1);
    let [option, flags_mask, flags, inverted] = *info.get(PORT_RANGES_LENGTH..)?.first_chunk()?;
    let mut steps = port_ranges(info, inverted)?;
    let are_flags_inverted = inverted & XT_TCP_INV_FLAGS != 0;
    steps.extend(compare_masked(
        TCP_FLAGS,
        &[flags_mask],
        &[flags],
        are_flags_inverted,
    ));
    // `--tcp-option`: the options differ between the packets of a connection.
    if option != 0 {
        steps.push(Step::Condition(Truth::Varying));
    }
    Some(steps)
}

/// Decodes the `udp` match (`struct xt_udp`).
fn udp(info: &[u8]) -> Option<Vec<Step>> {
    let inverted = *info.get(PORT_RANGES_LENGTH)?;
    port_ranges(info, inverted)
}

/// Decodes the source and destination port ranges at the start of `struct xt_tcp` and `struct
/// xt_udp`. `inverted` holds the match's `XT_…_INV_…` flags.
fn port_ranges(info: &[u8], inverted: u8) -> Option<Vec<Step>> {
    const SOURCE_PORTS_OFFSET: usize = 0;
    const DESTINATION_PORTS_OFFSET: usize = 4;
    const INVERTED_SOURCE: u8 = 1;
    const INVERTED_DESTINATION: u8 = 2;
    let mut steps = Vec::new();
    for (port, flag, offset) in [
        (Field::SOURCE_PORT, INVERTED_SOURCE, SOURCE_PORTS_OFFSET),
        (
            Field::DESTINATION_PORT,
            INVERTED_DESTINATION,
            DESTINATION_PORTS_OFFSET,
        ),
    ] {
        let range = port_range_at(info, offset)?;
        let is_inverted = inverted & flag != 0;
        // Emit no condition for the full port range, so that it also matches an unknown port.
        if is_inverted || range != (0..=u16::MAX) {
            steps.extend(port_in(port, &[range], is_inverted));
        }
    }
    Some(steps)
}

/// Decodes the `multiport` match (`struct xt_multiport_v1`).
fn multiport(info: &[u8]) -> Option<Vec<Step>> {
    const XT_MULTIPORT_SOURCE: u8 = 0;
    const XT_MULTIPORT_DESTINATION: u8 = 1;
    /// The offsets of the port array, and of a parallel byte array that marks the ports that start
    /// a range.
    const PORTS_OFFSET: usize = 2;
    const BEGINS_RANGE_OFFSET: usize = 32;
    const INVERTED_OFFSET: usize = 47;
    let [side, count] = *info.first_chunk()?;
    let field = match side {
        XT_MULTIPORT_SOURCE => Field::SOURCE_PORT,
        XT_MULTIPORT_DESTINATION => Field::DESTINATION_PORT,
        // `XT_MULTIPORT_EITHER` is not evaluated.
        _ => return Some(vec![Step::Condition(Truth::Constant)]),
    };
    let port = |index: usize| u16_at(info, PORTS_OFFSET + 2 * index);
    let mut ranges = Vec::new();
    let mut first = 0;
    while first < usize::from(count) {
        let begins_range = *info.get(BEGINS_RANGE_OFFSET + first)? != 0;
        let last = if begins_range { first + 1 } else { first };
        ranges.push(port(first)?..=port(last)?);
        first = last + 1;
    }
    let is_inverted = *info.get(INVERTED_OFFSET)? != 0;
    Some(port_in(field, &ranges, is_inverted).into())
}

/// Builds steps that match if `port` is in one of the ranges, or in none if `is_inverted`.
fn port_in(port: Field, ranges: &[RangeInclusive<u16>], is_inverted: bool) -> [Step; 2] {
    let bytes = |port: &u16| port.to_be_bytes().to_vec();
    let ranges = ranges
        .iter()
        .map(|range| bytes(range.start())..=bytes(range.end()));
    [
        Step::Load(SCRATCH, port),
        Step::Compare {
            register: SCRATCH,
            ranges: ranges.collect(),
            is_inverted,
        },
    ]
}

/// Reads a range's first and last port at `offset`.
fn port_range_at(info: &[u8], offset: usize) -> Option<RangeInclusive<u16>> {
    Some(u16_at(info, offset)?..=u16_at(info, offset + 2)?)
}

/// Reads a `u16` in host byte order at `offset`; `None` if the structure is too short.
pub(super) fn u16_at(structure: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*structure.get(offset..)?.first_chunk()?))
}
