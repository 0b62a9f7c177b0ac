//! Reads chains of nftables. The numbers are those of include/uapi/linux/netfilter/nf_tables.h.

use std::net::SocketAddr;

use netlink::Result;
use netlink::raw::{
    GET_CHAIN, GET_ELEMENT, GET_OBJECT, GET_RULE, Socket, body, each_attribute, emit, ip,
    read_comment, text,
};
use netlink_packet_core::DefaultNla;

use super::evaluate::REGISTERS;
use super::extension;
use super::harmless::{is_harmless, is_harmless_in_element};
use super::passage::{BRIDGE, BaseChain, INET, IPV4, IPV6};
use super::steps::{Field, Header, Register, Rule, SetId, Step, Verdict};

/// The name that `nft` gives to a set in braces. Its elements cannot change.
const ANONYMOUS_SET: &str = "__set";
/// The name that `nft` gives to a map in braces.
const ANONYMOUS_MAP: &str = "__map";

#[derive(Clone)]
pub(crate) struct Element {
    /// `None` for an interval or a default.
    key: Option<Vec<u8>>,
    /// In a verdict map.
    verdict: Option<Verdict>,
    /// In any other map.
    value: Vec<u8>,
}

/// Returns the elements of a set in the same table.
type Elements<'a> = &'a mut dyn FnMut(&str) -> Result<Vec<Element>>;

pub(super) fn family_name(family: u8) -> &'static str {
    match family {
        INET => "inet",
        IPV4 => "ip",
        IPV6 => "ip6",
        BRIDGE => "bridge",
        _ => "netdev",
    }
}

/// The base chains of all families, without NAT chains.
pub(super) fn base_chains(socket: &mut Socket) -> Result<Vec<BaseChain>> {
    socket.dump(GET_CHAIN, &query(0, &[]), "chains", |_, payload| {
        Ok(parse_chain(payload))
    })
}

pub(crate) fn parse_chain(payload: &[u8]) -> Option<BaseChain> {
    // `NFTA_CHAIN_*`: 1 table, 3 name, 4 hook, 5 policy, 7 type. `NFTA_HOOK_*`: 1 number, 3 device, 4 devices.
    let chain = Attributes(body(payload));
    let hook = chain.get(4)?;
    let devices = hook
        .nested(4)
        .all()
        .map(|(_, name)| name)
        .chain(hook.get(3));
    Some(BaseChain {
        family: *payload.first()?,
        table: chain.text(1),
        name: chain.text(3),
        hook: hook.number(1)?,
        // `NF_DROP`.
        drops: chain.number(5) == Some(0),
        devices: devices.map(|name| text(name.0)).collect(),
    })
    .filter(|_| chain.text(7) != "nat")
}

/// The rules of a chain in the table of `base`; none if the chain has been deleted.
pub(super) fn rules(socket: &mut Socket, base: &BaseChain, chain: &str) -> Result<Vec<Rule>> {
    let messages = list(socket, GET_RULE, base.family, &[&base.table, chain])?;
    messages
        .iter()
        .map(|message| read_rule(socket, base.family, &base.table, message))
        .collect()
}

/// The rules of a table, each with its chain; none if the table does not exist.
pub(super) fn all_rules(
    socket: &mut Socket,
    family: u8,
    table: &str,
) -> Result<Vec<(String, Rule)>> {
    let messages = list(socket, GET_RULE, family, &[table])?;
    let rule = |message: Vec<u8>| {
        // `NFTA_RULE_CHAIN`.
        let chain = Attributes(body(&message)).text(2);
        Ok((chain, read_rule(socket, family, table, &message)?))
    };
    messages.into_iter().map(rule).collect()
}

/// Parses a rule, and requests the elements that it needs.
fn read_rule(socket: &mut Socket, family: u8, table: &str, message: &[u8]) -> Result<Rule> {
    parse_rule(message, &mut |set| {
        let messages = list(socket, GET_ELEMENT, family, &[table, set])?;
        Ok(messages
            .iter()
            .flat_map(|message| parse_elements(message))
            .collect())
    })
}

/// Whether an element of a set has a statement, such as a limit or a counter.
pub(super) fn has_statements(socket: &mut Socket, base: &BaseChain, set: &str) -> Result<bool> {
    let found = socket.dump(
        GET_ELEMENT,
        &query(base.family, &[&base.table, set]),
        "elements",
        |_, payload| {
            let mut attributes = Attributes(body(payload))
                .nested(3)
                .all()
                .flat_map(|(_, element)| element.all());
            Ok(attributes
                .any(|(kind, _)| !is_harmless_in_element(kind))
                .then_some(()))
        },
    );
    match found {
        Err(error) if error.is_not_found() => Ok(false),
        found => Ok(!found?.is_empty()),
    }
}

/// The names of the objects `ct timeout` of all tables.
pub(super) fn timeout_policies(socket: &mut Socket) -> Result<Vec<String>> {
    socket.dump(GET_OBJECT, &query(0, &[]), "objects", |_, payload| {
        // `NFTA_OBJ_*`: 2 name, 3 type, with `NFT_OBJECT_CT_TIMEOUT`.
        let object = Attributes(body(payload));
        Ok((object.number(3) == Some(7)).then(|| object.text(2)))
    })
}

/// The messages about rules or elements. `names` are the table, and optionally the chain or the set.
fn list(socket: &mut Socket, kind: u16, family: u8, names: &[&str]) -> Result<Vec<Vec<u8>>> {
    let query = query(family, names);
    match socket.dump(kind, &query, "rules", |_, payload| {
        Ok(Some(payload.to_vec()))
    }) {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        messages => messages,
    }
}

/// `struct nfgenmsg`, and the names as the attributes 1, 2, ….
fn query(family: u8, names: &[&str]) -> Vec<u8> {
    let attribute =
        |(kind, name): (u16, &&str)| emit(&DefaultNla::new(kind, [name.as_bytes(), &[0]].concat()));
    let attributes = (1..).zip(names).flat_map(attribute);
    [family, 0, 0, 0].into_iter().chain(attributes).collect()
}

pub(crate) fn parse_elements(payload: &[u8]) -> Vec<Element> {
    // `NFTA_SET_ELEM_LIST_ELEMENTS`, and in each `NFTA_SET_ELEM_*`: 1 key, 2 data, 3 flags, 10 end of the key.
    let elements = Attributes(body(payload)).nested(3).all();
    let element = |(_, element): (u16, Attributes<'_>)| {
        let is_single = element.number(3).unwrap_or(0) == 0 && element.get(10).is_none();
        Element {
            key: Some(element.value(1)).filter(|_| is_single),
            verdict: verdict(element.nested(2)),
            value: element.value(2),
        }
    };
    elements.map(element).collect()
}

pub(crate) fn parse_rule(payload: &[u8], elements: Elements<'_>) -> Result<Rule> {
    // `NFTA_RULE_*`: 4 expressions, 7 user data. `NFTA_EXPR_*`: 1 name, 2 data.
    let attributes = Attributes(body(payload));
    let family = payload.first().copied().unwrap_or_default();
    let mut rule = Rule::from_iter(read_comment(attributes.nested(7).0).map(Step::Comment));
    let mut last_set = String::new();
    for (_, expression) in attributes.nested(4).all() {
        let (name, data) = (expression.text(1), expression.nested(2));
        // `NFTA_MATCH_*` and `NFTA_TARGET_*`: 1 name, 2 revision, 3 structure.
        let (revision, info) = (data.number(2).unwrap_or(0), data.nested(3).0);
        let step = match name.as_str() {
            "match" => {
                rule.extend(extension::condition(&data.text(1), revision, info));
                continue;
            }
            "target" => Some(extension::target(&data.text(1), revision, info, family)),
            // `NFTA_NAT_TYPE` with `NFT_NAT_DNAT`.
            "nat" if data.number(1) == Some(1) => {
                let mut destinations = Vec::from_iter(constant_destination(&rule, data));
                if last_set.starts_with(ANONYMOUS_MAP) {
                    destinations.extend(elements(&last_set)?.iter().filter_map(mapped_destination));
                }
                Some(Step::Translate(destinations))
            }
            _ if !is_harmless(&name, each_attribute(data.0)) => None,
            "lookup" => {
                last_set = data.text(1);
                rule.push(lookup(data, elements)?.unwrap_or(Step::Effect(name)));
                rule.push(Step::Set(SetId::Nftables(last_set.clone())));
                continue;
            }
            _ => step(&name, data),
        };
        rule.push(step.unwrap_or(Step::Effect(name)));
    }
    Ok(rule)
}

/// The constants that `earlier` has loaded into `NFTA_NAT_REG_ADDR_MIN` and `NFTA_NAT_REG_PROTO_MIN`.
fn constant_destination(earlier: &[Step], nat: Attributes<'_>) -> Option<SocketAddr> {
    let constant = |register: Register| {
        earlier.iter().rev().find_map(|step| match step {
            Step::Load(to, Field::Value(bytes)) if *to == register => Some(bytes),
            _ => None,
        })
    };
    let (address, port) = (constant(nat.register(3)?)?, constant(nat.register(5)?)?);
    Some((ip(address)?, u16::from_be_bytes(*port.first_chunk()?)).into())
}

/// The value is an address, and a port that is padded to four bytes.
fn mapped_destination(element: &Element) -> Option<SocketAddr> {
    let (address, &[high, low, _, _]) = element.value.split_last_chunk()?;
    Some((ip(address)?, u16::from_be_bytes([high, low])).into())
}

/// `NFTA_LOOKUP_*`: 1 set, 2 source, 3 destination, 5 flags.
fn lookup(data: Attributes<'_>, elements: Elements<'_>) -> Result<Option<Step>> {
    let (set, Some(register)) = (data.text(1), data.register(2)) else {
        return Ok(None);
    };
    Ok(Some(match data.register(3) {
        Some(0) => {
            let elements = elements(&set)?;
            // Only the end of an interval shows that its start is no single value.
            let has_intervals = elements.iter().any(|element| element.key.is_none());
            let element = |it: Element| Some((it.key.filter(|_| !has_intervals), it.verdict?));
            Step::Dispatch(register, elements.into_iter().filter_map(element).collect())
        }
        Some(to) => Step::Derive { from: register, to },
        None if set.starts_with(ANONYMOUS_SET) => {
            let ranges = elements(&set)?
                .into_iter()
                .map(|element| element.key.map(|key| key.clone()..=key));
            ranges
                .collect::<Option<_>>()
                .map_or(Step::Test(register), |ranges| Step::Compare {
                    register,
                    ranges,
                    is_inverted: data.number(5).is_some_and(|flags| flags & 1 != 0),
                })
        }
        None => Step::Test(register),
    }))
}

/// `None` for an expression with an effect, and for an unknown one. The attributes are numbered as in `enum nft_NAME_attributes`.
fn step(name: &str, data: Attributes<'_>) -> Option<Step> {
    Some(match name {
        "immediate" => match verdict(data.nested(2)) {
            Some(verdict) => Step::Verdict(verdict),
            None => Step::Load(
                data.register(1).filter(|to| *to != 0)?,
                Field::Value(data.value(2)),
            ),
        },
        "payload" => {
            let headers = [Header::Link, Header::Network, Header::Transport];
            let (offset, length) = (data.number(3)? as usize, data.number(4)? as usize);
            let header = headers.get(data.number(2)? as usize);
            let field = header.map_or(Field::Varying, |header| {
                Field::Header(*header, offset, length.min(REGISTERS))
            });
            Step::Load(data.register(1)?, field)
        }
        "meta" => match (data.register(3), data.number(2)?) {
            // `NFT_META_PRIORITY`, `NFT_META_MARK`.
            (Some(from), 2 | 3) => Step::Assign(Some(from)),
            (_, key) => Step::Load(data.register(1)?, meta_field(key)),
        },
        "ct" => match (data.register(4), data.number(2)?) {
            // `NFT_CT_MARK`, `NFT_CT_LABELS`.
            (Some(from), 3 | 13) => Step::Assign(Some(from)),
            (_, key) => Step::Load(data.register(1)?, connection_field(key)),
        },
        "cmp" => {
            let (value, operator) = (data.value(3), data.number(2)?);
            let (lowest, highest) = (vec![0; value.len()], vec![0xff; value.len()]);
            // `enum nft_cmp_ops`: ==, !=, <, <=, >, >=.
            let range = match operator {
                0 | 1 => value.clone()..=value,
                3 | 4 => lowest..=value,
                _ => value..=highest,
            };
            Step::Compare {
                register: data.register(1)?,
                ranges: vec![range],
                is_inverted: [1, 2, 4].contains(&operator),
            }
        }
        "range" => Step::Compare {
            register: data.register(1)?,
            ranges: vec![data.value(3)..=data.value(4)],
            is_inverted: data.number(2)? != 0,
        },
        "bitwise" if data.get(4).is_some() => Step::Mask {
            from: data.register(1)?,
            to: data.register(2)?,
            mask: data.value(4),
            xor: data.value(5),
        },
        "bitwise" | "byteorder" | "hash" => Step::Derive {
            from: data.register(1)?,
            to: data.register(2)?,
        },
        // `NFTA_FIB_FLAGS` with `NFTA_FIB_F_SADDR`.
        "fib" if data.number(3).is_some_and(|flags| flags & 1 != 0) => {
            Step::Load(data.register(1)?, Field::Origin)
        }
        "fib" | "rt" | "xfrm" => Step::Load(data.register(1)?, Field::Constant),
        // The packets have no extension headers of IPv6 (operation 0), but options of TCP.
        "exthdr" if data.number(6).unwrap_or(0) == 0 => {
            Step::Load(data.register(1)?, Field::Constant)
        }
        "exthdr" => Step::Load(data.register(1)?, Field::Varying),
        "counter" => Step::Counter,
        "log" => Step::Log,
        "reject" => Step::Verdict(Verdict::Refuse),
        _ => return None,
    })
}

/// `enum nft_meta_keys`.
fn meta_field(key: u32) -> Field {
    match key {
        1 => Field::EtherType,
        3 => Field::Mark,
        4 => Field::InputIndex,
        5 => Field::OutputIndex,
        6 => Field::InputName,
        7 => Field::OutputName,
        15 => Field::Family,
        16 => Field::Protocol,
        // The length, the CPU, a random number.
        0 | 20 | 24 => Field::Varying,
        _ => Field::Constant,
    }
}

/// `enum nft_ct_keys`.
fn connection_field(key: u32) -> Field {
    match key {
        0 => Field::State,
        1 => Field::Direction,
        2 => Field::Status,
        // The timeout, and the counters.
        5 | 14..=16 => Field::Varying,
        _ => Field::Constant,
    }
}

/// `NFTA_DATA_VERDICT`, with `NFTA_VERDICT_CODE` and `NFTA_VERDICT_CHAIN`. `None` for a value, and for `NF_QUEUE`.
fn verdict(data: Attributes<'_>) -> Option<Verdict> {
    let verdict = data.get(2)?;
    Some(match verdict.number(1)?.cast_signed() {
        0 => Verdict::Refuse,
        1 => Verdict::Accept,
        -2 | -1 => Verdict::Continue,
        -3 => Verdict::Jump(verdict.text(2)),
        -4 => Verdict::Goto(verdict.text(2)),
        -5 => Verdict::Return,
        _ => return None,
    })
}

/// The value of an attribute, read as a list of attributes.
#[derive(Clone, Copy, Default)]
pub(super) struct Attributes<'a>(pub &'a [u8]);

impl<'a> Attributes<'a> {
    fn all(self) -> impl Iterator<Item = (u16, Attributes<'a>)> {
        each_attribute(self.0).map(|(kind, value)| (kind, Self(value)))
    }

    pub fn get(self, kind: u16) -> Option<Self> {
        self.all()
            .find(|(found, _)| *found == kind)
            .map(|(_, value)| value)
    }

    pub fn nested(self, kind: u16) -> Self {
        self.get(kind).unwrap_or_default()
    }

    pub fn text(self, kind: u16) -> String {
        text(self.nested(kind).0)
    }

    pub fn number(self, kind: u16) -> Option<u32> {
        self.get(kind)?.0.try_into().ok().map(u32::from_be_bytes)
    }

    /// `NFTA_DATA_VALUE`.
    fn value(self, kind: u16) -> Vec<u8> {
        self.nested(kind).nested(1).0.to_vec()
    }

    /// `NFT_REG_VERDICT` to `NFT_REG_4` have 16 bytes. `NFT_REG32_00` and the following ones have four, and start with `NFT_REG_1`.
    fn register(self, kind: u16) -> Option<Register> {
        let number = self.number(kind)? as usize;
        Some(if number <= 4 {
            number * 16
        } else {
            (number - 4).saturating_mul(4)
        })
    }
}
