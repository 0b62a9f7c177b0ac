//! The matches and targets of iptables. Their structures are in include/uapi/linux/netfilter/xt_NAME.h.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use netlink::raw::{ip, text};

use super::bits::Truth;
use super::passage::IPV6;
use super::steps::{Field, Header, SetId, Step, Verdict, masked};

/// Matches without a state whose result is the same for all packets of a direction, or changes only with the time of day.
const CONSTANT: [&str; 24] = [
    "addrtype",
    "ah",
    "cgroup",
    "connlabel",
    "connmark",
    "devgroup",
    "dscp",
    "esp",
    "frag",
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
    "rpfilter",
    "rt",
    "time",
    "tos",
    "ttl",
];
/// Matches without a state whose result depends on the packet.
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

pub(super) fn condition(name: &str, revision: u32, info: &[u8]) -> Vec<Step> {
    let steps = match name {
        "comment" => Some(vec![Step::Comment(text(info))]),
        // `source` in `struct xt_addrtype_info_v1`.
        "addrtype" if half(info, 0) != Some(0) => Some(origin()),
        // `--dst-type LOCAL` without flags, by which ufw passes packets to its rules for ports.
        "addrtype"
            if revision == 1
                && half(info, 2) == Some(1 << 2)
                && info.get(4..8).and_then(word) == Some(0) =>
        {
            Some(masked(Field::IsLocal, &[1], &[1], false).into())
        }
        "physdev" => Some(origin()),
        // `index` in `struct xt_set_info`.
        "set" => half(info, 0).map(|index| {
            vec![
                Step::Condition(Truth::Constant),
                Step::Set(SetId::Ipset(index)),
            ]
        }),
        "mark" => mark(info),
        "sctp" => sctp(info),
        "conntrack" => conntrack(revision, info),
        "state" => word(info)
            .map(|states| masked(Field::State, &states.to_ne_bytes(), &[0; 4], true).into()),
        "tcp" => tcp(info),
        "udp" => info.get(8).and_then(|inverted| ports(info, *inverted)),
        "multiport" => multiport(info),
        _ if CONSTANT.contains(&name) => Some(vec![Step::Condition(Truth::Constant)]),
        _ if VARYING.contains(&name) => Some(vec![Step::Condition(Truth::Varying)]),
        _ => None,
    };
    steps.unwrap_or_else(|| vec![Step::Effect(name.to_owned())])
}

pub(super) fn target(name: &str, revision: u32, info: &[u8], family: u8) -> Step {
    match name {
        "REJECT" => Step::Verdict(Verdict::Refuse),
        "DNAT" => Step::Translate(destination(revision, info, family).into_iter().collect()),
        "MARK" | "CONNMARK" | "CLASSIFY" => Step::Assign(None),
        _ => Step::Effect(name.to_owned()),
    }
}

/// The first address and port in `struct nf_nat_ipv4_multi_range_compat` (revision 0) or `struct nf_nat_range`; `None` without a port.
fn destination(revision: u32, info: &[u8], family: u8) -> Option<SocketAddr> {
    let (address, port) = match (revision, family) {
        (0, _) => (8..12, 16),
        (_, IPV6) => (4..20, 36),
        _ => (4..8, 36),
    };
    let port = half(info, port).filter(|port| *port != 0)?;
    Some((ip(info.get(address)?)?, u16::from_be(port)).into())
}

fn origin() -> Vec<Step> {
    vec![Step::Load(0, Field::Origin), Step::Test(0)]
}

/// `struct xt_mark_mtinfo1`.
fn mark(info: &[u8]) -> Option<Vec<Step>> {
    let (value, mask, inverted) = (info.get(..4)?, info.get(4..8)?, info.get(8)?);
    Some(masked(Field::Mark, mask, value, *inverted != 0).into())
}

/// `struct xt_sctp_info`.
fn sctp(info: &[u8]) -> Option<Vec<Step>> {
    /// `XT_SCTP_SRC_PORTS` and `XT_SCTP_DEST_PORTS`, each with the offset of its range; `XT_SCTP_CHUNK_TYPES`.
    const PORTS: [(u32, usize); 2] = [(1, 4), (2, 0)];
    const CHUNK_TYPES: u32 = 4;
    let (flags, inverted) = (word(info.get(284..)?)?, word(info.get(288..)?)?);
    let mut steps = Vec::new();
    for (side, (flag, offset)) in PORTS.into_iter().enumerate() {
        if flags & flag != 0 {
            let range = half(info, offset)?..=half(info, offset + 2)?;
            steps.extend(port_in(side, vec![range], inverted & flag != 0));
        }
    }
    if flags & CHUNK_TYPES != 0 {
        steps.push(Step::Condition(Truth::Varying));
    }
    Some(steps)
}

/// `struct xt_conntrack_mtinfo1` to `3`.
fn conntrack(revision: u32, info: &[u8]) -> Option<Vec<Step>> {
    /// `XT_CONNTRACK_STATE` and `XT_CONNTRACK_STATE_ALIAS`.
    const BY_STATE: u16 = 1;
    const ALIAS: u16 = 1 << 13;
    let (flags, inverted) = (half(info, 146)?, half(info, 148)?);
    let states = match revision {
        1 => u16::from(*info.get(150)?),
        _ => half(info, 150)?,
    };
    let mut steps = Vec::new();
    if flags & BY_STATE != 0 {
        steps.extend(masked(
            Field::IptablesState,
            &states.to_ne_bytes(),
            &[0; 2],
            inverted & BY_STATE == 0,
        ));
    }
    if flags & !(BY_STATE | ALIAS) != 0 {
        steps.push(Step::Condition(Truth::Constant));
    }
    Some(steps)
}

/// `struct xt_tcp`.
fn tcp(info: &[u8]) -> Option<Vec<Step>> {
    /// `XT_TCP_INV_FLAGS`.
    const INVERTED_FLAGS: u8 = 4;
    let [option, mask, flags, inverted] = *info.get(8..)?.first_chunk()?;
    let mut steps = ports(info, inverted)?;
    let field = Field::Header(Header::Transport, 13, 1);
    steps.extend(masked(
        field,
        &[mask],
        &[flags],
        inverted & INVERTED_FLAGS != 0,
    ));
    if option != 0 {
        steps.push(Step::Condition(Truth::Varying));
    }
    Some(steps)
}

/// The ranges of source and destination ports at the start of `struct xt_tcp` and `struct xt_udp`.
fn ports(info: &[u8], inverted: u8) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    for side in 0..2 {
        let range = half(info, side * 4)?..=half(info, side * 4 + 2)?;
        let is_inverted = inverted & (1 << side) != 0;
        // The range of all ports also matches an unknown port.
        if is_inverted || range != (0..=u16::MAX) {
            steps.extend(port_in(side, vec![range], is_inverted));
        }
    }
    Some(steps)
}

/// `struct xt_multiport_v1`.
fn multiport(info: &[u8]) -> Option<Vec<Step>> {
    let [side, count] = *info.first_chunk()?;
    // `XT_MULTIPORT_EITHER`.
    if side > 1 {
        return Some(vec![Step::Condition(Truth::Constant)]);
    }
    let mut ranges = Vec::new();
    let mut first = 0;
    while first < usize::from(count) {
        let last = first + usize::from(*info.get(32 + first)? != 0);
        ranges.push(half(info, 2 + 2 * first)?..=half(info, 2 + 2 * last)?);
        first = last + 1;
    }
    Some(port_in(side.into(), ranges, *info.get(47)? != 0).into())
}

/// `side` is 0 for the source port, and 1 for the destination port.
fn port_in(side: usize, ranges: Vec<RangeInclusive<u16>>, is_inverted: bool) -> [Step; 2] {
    let bytes = |port: &u16| port.to_be_bytes().to_vec();
    let ranges = ranges
        .iter()
        .map(|range| bytes(range.start())..=bytes(range.end()));
    [
        Step::Load(0, Field::Header(Header::Transport, side * 2, 2)),
        Step::Compare {
            register: 0,
            ranges: ranges.collect(),
            is_inverted,
        },
    ]
}

/// Two bytes in host byte order.
pub(super) fn half(bytes: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// The first four bytes in host byte order.
pub(super) fn word(bytes: &[u8]) -> Option<u32> {
    bytes.first_chunk().copied().map(u32::from_ne_bytes)
}
