//! Reads the destination NAT of other programs, as `nft` and `iptables-nft` write it. The attribute numbers are those of
//! include/uapi/linux/netfilter/nf_tables.h.

use std::net::{IpAddr, SocketAddr};

use netlink_packet_netfilter::nftables::RuleAttribute;

use super::element::{self, Value};
use super::message::{
    Attributes, Family, GET_RULE, Table, attribute, body, each_attribute, message, name,
};
use super::rule;
use crate::attributes::{ip, text};
use crate::error::Result;
use crate::socket::Socket;

/// The parts of a rule that decide where a connection is translated to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NatRule {
    /// Name of its chain.
    pub chain: String,
    /// Comment; empty if it has none.
    pub comment: String,
    /// The destination address that it requires, if it is a single one.
    pub destination: Option<IpAddr>,
    /// The protocol that it requires (`IPPROTO_…`).
    pub protocol: Option<u8>,
    /// The destination port that it requires.
    pub port: Option<u16>,
    /// Whether it has a condition for the source address or the input interface.
    pub depends_on_source: bool,
    /// The chains in which it may continue.
    pub targets: Vec<String>,
    /// The destinations to which it may translate.
    pub translations: Vec<SocketAddr>,
}

pub(super) fn list(socket: &mut Socket, table: Table) -> Result<Vec<NatRule>> {
    let of_table = [RuleAttribute::Table(table.name.to_owned())];
    let query = message(table.family, &Attributes(&of_table));
    let decoders = socket.dump(GET_RULE, &query, "rules", |_, payload| {
        Decoder::read(payload, table.family).map(Some)
    });
    let decoders = match decoders {
        Err(error) if error.is_not_found() => Vec::new(),
        decoders => decoders?,
    };
    let mut rules = Vec::new();
    for Decoder { mut rule, maps, .. } in decoders {
        for map in maps {
            for element in element::list(socket, table, &map)? {
                match element.value {
                    Some(Value::Jump(chain)) => rule.targets.push(chain),
                    Some(Value::AddressPort(ip, port)) => rule.translations.push((ip, port).into()),
                    Some(Value::Packets(_)) | None => {}
                }
            }
        }
        rules.push(rule);
    }
    Ok(rules)
}

#[derive(Debug, Default)]
pub(crate) struct Decoder {
    rule: NatRule,
    /// The anonymous maps of the rule, which need a request of their own.
    maps: Vec<String>,
    /// What the previous expression has loaded.
    loaded: Option<Field>,
    /// The constants for a following `nat`.
    address: Option<IpAddr>,
    port: Option<u16>,
}

#[derive(Clone, Copy, Debug)]
enum Field {
    Source,
    Destination,
    Protocol,
    Port,
}

impl Decoder {
    pub(crate) fn read(payload: &[u8], family: Family) -> Result<Self> {
        /// `NFTA_RULE_EXPRESSIONS`; `NFTA_EXPR_NAME`, `NFTA_EXPR_DATA`.
        const EXPRESSIONS: u16 = 4;
        const NAME: u16 = 1;
        const DATA: u16 = 2;
        let info = rule::parse(payload)?;
        let mut decoder = Self::default();
        decoder.rule.chain = info.chain;
        decoder.rule.comment = info.comment.unwrap_or_default();
        for (_, expression) in each_attribute(attribute(body(payload), EXPRESSIONS)) {
            decoder.expression(name(expression, NAME), attribute(expression, DATA), family);
        }
        Ok(decoder)
    }

    fn expression(&mut self, kind: &str, data: &[u8], family: Family) {
        let loaded = std::mem::replace(&mut self.loaded, loaded_field(kind, data, family));
        self.rule.depends_on_source |= matches!(self.loaded, Some(Field::Source));
        match kind {
            // `NFTA_CMP_OP` with `NFT_CMP_EQ`; `NFTA_CMP_DATA` with `NFTA_DATA_VALUE`.
            "cmp" if number(data, 2) == Some(0) => {
                let value = attribute(attribute(data, 3), 1);
                match loaded {
                    Some(Field::Destination) => self.rule.destination = ip(value),
                    Some(Field::Protocol) => self.rule.protocol = value.first().copied(),
                    Some(Field::Port) => self.rule.port = port(value),
                    Some(Field::Source) | None => {}
                }
            }
            // `NFTA_IMMEDIATE_DATA`.
            "immediate" => self.immediate(attribute(data, 2)),
            // `NFTA_LOOKUP_SET`. Only a map has `NFTA_LOOKUP_DREG`.
            "lookup" if name(data, 1).starts_with("__") && number(data, 3).is_some() => {
                self.maps.push(name(data, 1).to_owned());
            }
            // `NFTA_NAT_TYPE` with `NFT_NAT_DNAT`.
            "nat" if number(data, 1) == Some(1) => self.translate(self.address, self.port),
            // `NFTA_MATCH_NAME` and `NFTA_MATCH_INFO`. Targets have the same numbers.
            "match" | "target" => self.extension(name(data, 1), attribute(data, 3), family),
            _ => {}
        }
    }

    fn immediate(&mut self, data: &[u8]) {
        // `NFTA_DATA_VALUE`; `NFTA_DATA_VERDICT` with `NFTA_VERDICT_CHAIN`.
        let (value, chain) = (attribute(data, 1), name(attribute(data, 2), 2));
        self.address = ip(value).or(self.address);
        self.port = port(value).or(self.port);
        if !chain.is_empty() {
            self.rule.targets.push(chain.to_owned());
        }
    }

    /// A match or target of iptables. The structures are in include/uapi/linux/netfilter.
    fn extension(&mut self, name: &str, info: &[u8], family: Family) {
        let bytes = |offset, length| info.get(offset..offset + length).unwrap_or_default();
        let native = |offset| bytes(offset, 2).try_into().ok().map(u16::from_ne_bytes);
        let single_port =
            |offset| native(offset).filter(|first| Some(*first) == native(offset + 2));
        match name {
            "comment" => self.rule.comment = text(info),
            // `dpts` in `struct xt_tcp`, `xt_udp` and `xt_sctp_info`.
            "tcp" | "udp" => self.rule.port = single_port(4),
            "sctp" => self.rule.port = single_port(0),
            // `source` in `struct xt_addrtype_info_v1`.
            "addrtype" => self.rule.depends_on_source |= native(0) != Some(0),
            "physdev" => self.rule.depends_on_source = true,
            // `min_addr` and `min_proto` in `struct nf_nat_range2`.
            "DNAT" => {
                let length = if family == Family::Ipv6 { 16 } else { 4 };
                self.translate(ip(bytes(4, length)), port(bytes(36, 2)));
            }
            _ => {}
        }
    }

    fn translate(&mut self, address: Option<IpAddr>, port: Option<u16>) {
        let to = address.zip(port).map(SocketAddr::from);
        self.rule.translations.extend(to);
    }
}

fn loaded_field(kind: &str, data: &[u8], family: Family) -> Option<Field> {
    /// `NFT_PAYLOAD_NETWORK_HEADER`, `NFT_PAYLOAD_TRANSPORT_HEADER`.
    const NETWORK: u32 = 1;
    const TRANSPORT: u32 = 2;
    match kind {
        // `NFTA_META_KEY`: `NFT_META_IIF`, `_IIFNAME` and `_L4PROTO`.
        "meta" => match number(data, 2)? {
            4 | 6 => Some(Field::Source),
            16 => Some(Field::Protocol),
            _ => None,
        },
        // `NFTA_FIB_FLAGS` with `NFTA_FIB_F_SADDR`.
        "fib" => (number(data, 3)? & 1 != 0).then_some(Field::Source),
        // `NFTA_PAYLOAD_BASE`, `_OFFSET` and `_LEN`. A prefix of an address has a shorter length, or a mask after it.
        "payload" => match (family, number(data, 2)?, number(data, 3)?, number(data, 4)?) {
            (Family::Ipv4, NETWORK, 12, _) | (Family::Ipv6, NETWORK, 8, _) => Some(Field::Source),
            (Family::Ipv4, NETWORK, 16, 4) | (Family::Ipv6, NETWORK, 24, 16) => {
                Some(Field::Destination)
            }
            (Family::Ipv4, NETWORK, 9, 1) | (Family::Ipv6, NETWORK, 6, 1) => Some(Field::Protocol),
            (_, TRANSPORT, 2, 2) => Some(Field::Port),
            _ => None,
        },
        _ => None,
    }
}

fn number(data: &[u8], kind: u16) -> Option<u32> {
    let bytes = attribute(data, kind).try_into();
    bytes.ok().map(u32::from_be_bytes)
}

fn port(value: &[u8]) -> Option<u16> {
    value.try_into().ok().map(u16::from_be_bytes)
}
