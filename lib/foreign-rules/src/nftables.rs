//! Reads nftables chains from the kernel, and translates each expression in a rule to a [`Step`].
//!
//! An expression that is unknown, harmful or cannot be decoded becomes a [`Step::Effect`], so that
//! no rule is mistaken for a harmless one. The constants come from
//! include/uapi/linux/netfilter/nf_tables.h.
//!
//! A field that is not modelled becomes `Field::Constant` or `Field::Varying`.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use netlink::Result;
use netlink::netfilter::{
    NF_ACCEPT, NF_DROP, NFPROTO_BRIDGE, NFPROTO_INET, NFPROTO_IPV4, NFPROTO_IPV6, NFPROTO_UNSPEC,
    NFT_BREAK, NFT_CONTINUE, NFT_CT_DIRECTION, NFT_CT_MARK, NFT_CT_STATE, NFT_CT_STATUS, NFT_GOTO,
    NFT_JUMP, NFT_LOOKUP_F_INV, NFT_META_IIFNAME, NFT_META_L4PROTO, NFT_NAT_DNAT,
    NFT_PAYLOAD_LL_HEADER, NFT_PAYLOAD_NETWORK_HEADER, NFT_PAYLOAD_TRANSPORT_HEADER, NFT_RANGE_EQ,
    NFT_RETURN, NFTA_BITWISE_DREG, NFTA_BITWISE_MASK, NFTA_BITWISE_SREG, NFTA_BITWISE_XOR,
    NFTA_CHAIN_HOOK, NFTA_CHAIN_NAME, NFTA_CHAIN_POLICY, NFTA_CHAIN_TYPE, NFTA_CMP_DATA,
    NFTA_CT_DREG, NFTA_CT_KEY, NFTA_CT_SREG, NFTA_DATA_VALUE, NFTA_DATA_VERDICT, NFTA_EXPR_DATA,
    NFTA_EXPR_NAME, NFTA_FIB_DREG, NFTA_FIB_F_SADDR, NFTA_FIB_FLAGS, NFTA_IMMEDIATE_DATA,
    NFTA_IMMEDIATE_DREG, NFTA_MATCH_INFO, NFTA_MATCH_NAME, NFTA_MATCH_REV, NFTA_META_DREG,
    NFTA_META_KEY, NFTA_NAT_REG_ADDR_MIN, NFTA_NAT_REG_PROTO_MIN, NFTA_NAT_TYPE, NFTA_PAYLOAD_BASE,
    NFTA_PAYLOAD_DREG, NFTA_PAYLOAD_LEN, NFTA_PAYLOAD_OFFSET, NFTA_RANGE_FROM_DATA, NFTA_RANGE_OP,
    NFTA_RANGE_SREG, NFTA_RANGE_TO_DATA, NFTA_RULE_CHAIN, NFTA_RULE_EXPRESSIONS,
    NFTA_RULE_USERDATA, NFTA_SET_ELEM_DATA, NFTA_SET_ELEM_FLAGS, NFTA_SET_ELEM_KEY,
    NFTA_SET_ELEM_KEY_END, NFTA_SET_ELEM_LIST_ELEMENTS, NFTA_VERDICT_CHAIN, NFTA_VERDICT_CODE,
};
use netlink::raw::{
    GET_CHAIN, GET_ELEMENT, GET_OBJECT, GET_RULE, Socket, body, each_attribute, emit, ip,
    read_comment, text,
};
use netlink_packet_core::DefaultNla;

use super::evaluate::REGISTERS_LENGTH;
use super::extension;
use super::harmless::{is_harmless, is_harmless_in_element};
use super::packet_flow::BaseChain;
use super::steps::{DecodedRule, Field, Header, Register, SetId, Step, Verdict};

/// The name prefix that `nft` gives to anonymous sets, whose elements cannot change.
const ANONYMOUS_SET: &str = "__set";
/// The name prefix that `nft` gives to anonymous maps.
const ANONYMOUS_MAP: &str = "__map";

/// The register that holds the verdict.
const VERDICT_REGISTER: Register = 0;

/// An element of a set or map.
#[derive(Clone)]
pub(crate) struct SetElement {
    /// The key; `None` for a default, or for the intervals of a concatenation.
    key: Option<Vec<u8>>,
    /// Whether the element only marks the first key after an interval.
    is_end: bool,
    /// The value in a verdict map.
    verdict: Option<Verdict>,
    /// The value in any other map.
    value: Vec<u8>,
}

/// Returns the elements of a set in the same table.
type ElementReader<'a> = &'a mut dyn FnMut(&str) -> Result<Vec<SetElement>>;

/// The name that `nft` uses for a table family (`NFPROTO_…`). Covers only the families that see IP
/// packets.
pub(super) fn family_name(family: u8) -> &'static str {
    match family {
        NFPROTO_INET => "inet",
        NFPROTO_IPV4 => "ip",
        NFPROTO_IPV6 => "ip6",
        NFPROTO_BRIDGE => "bridge",
        _ => "netdev",
    }
}

/// Lists the base chains of all families.
pub(super) fn base_chains(socket: &mut Socket) -> Result<Vec<BaseChain>> {
    let query = query(NFPROTO_UNSPEC, &[]);
    socket.dump(GET_CHAIN, &query, "chains", |_, payload| {
        Ok(parse_chain(payload))
    })
}

/// Parses a base chain; `None` for a regular chain, which has no hook.
pub(crate) fn parse_chain(payload: &[u8]) -> Option<BaseChain> {
    const NFTA_CHAIN_TABLE: u16 = 1;
    const NFTA_HOOK_HOOKNUM: u16 = 1;
    const NFTA_HOOK_PRIORITY: u16 = 2;
    const NFTA_HOOK_DEV: u16 = 3;
    const NFTA_HOOK_DEVS: u16 = 4;
    let chain = Attributes(body(payload));
    let hook = chain.get(NFTA_CHAIN_HOOK)?;
    // The kernel reports a hook's devices as a list, as a single name, or as both.
    let listed_devices = hook.nested(NFTA_HOOK_DEVS).all().map(|(_, name)| name);
    let devices = listed_devices.chain(hook.get(NFTA_HOOK_DEV));
    Some(BaseChain {
        // `struct nfgenmsg` begins with the family.
        family: *payload.first()?,
        table: chain.text(NFTA_CHAIN_TABLE),
        name: chain.text(NFTA_CHAIN_NAME),
        hook: hook.number(NFTA_HOOK_HOOKNUM)?,
        priority: hook.number(NFTA_HOOK_PRIORITY).unwrap_or(0).cast_signed(),
        is_nat: chain.text(NFTA_CHAIN_TYPE) == "nat",
        drops: chain.number(NFTA_CHAIN_POLICY) == Some(NF_DROP),
        devices: devices.map(|name| text(name.0)).collect(),
    })
}

/// Reads the rules of a chain in `base`'s table; empty if the chain has been deleted.
pub(super) fn rules(
    socket: &mut Socket,
    base: &BaseChain,
    chain: &str,
) -> Result<Vec<DecodedRule>> {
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
) -> Result<Vec<(String, DecodedRule)>> {
    let mut rules = Vec::new();
    for message in list(socket, GET_RULE, family, &[table])? {
        let chain = Attributes(body(&message)).text(NFTA_RULE_CHAIN);
        rules.push((chain, read_rule(socket, family, table, &message)?));
    }
    Ok(rules)
}

/// Whether any rule in the network namespace of `nft` matches on the user, group or cgroup of a
/// packet's socket.
pub fn has_owner_rule(nft: &mut netlink::nft::Handle) -> Result<bool> {
    const NFTA_META_KEY: u16 = 2;
    /// `NFT_META_SKUID`, `NFT_META_SKGID` and `NFT_META_CGROUP`.
    const OWNER_KEYS: [u32; 3] = [10, 11, 23];
    let matches_owner = |expression: Attributes<'_>| {
        let data = expression.nested(NFTA_EXPR_DATA);
        match expression.text(NFTA_EXPR_NAME).as_str() {
            "meta" => data
                .number(NFTA_META_KEY)
                .is_some_and(|key| OWNER_KEYS.contains(&key)),
            "match" => ["owner", "cgroup"].contains(&data.text(NFTA_MATCH_NAME).as_str()),
            name => name == "socket",
        }
    };
    let rules = list(nft.socket(), GET_RULE, NFPROTO_UNSPEC, &[])?;
    Ok(rules.iter().any(|rule| {
        let mut expressions = Attributes(body(rule)).nested(NFTA_RULE_EXPRESSIONS).all();
        expressions.any(|(_, expression)| matches_owner(expression))
    }))
}

/// Parses a rule, fetching the elements of the sets that it refers to as needed.
fn read_rule(socket: &mut Socket, family: u8, table: &str, message: &[u8]) -> Result<DecodedRule> {
    parse_rule(message, &mut |set| {
        let messages = list(socket, GET_ELEMENT, family, &[table, set])?;
        Ok(messages
            .iter()
            .flat_map(|message| parse_elements(message))
            .collect())
    })
}

/// Whether any element of `set` in `base`'s table has a statement, such as a limit or a counter.
pub(super) fn has_statements(socket: &mut Socket, base: &BaseChain, set: &str) -> Result<bool> {
    let query = query(base.family, &[&base.table, set]);
    // The dump collects one `()` for each message with a statement.
    let with_statement = socket.dump(GET_ELEMENT, &query, "elements", |_, payload| {
        let elements = Attributes(body(payload)).nested(NFTA_SET_ELEM_LIST_ELEMENTS);
        let mut attributes = elements.all().flat_map(|(_, element)| element.all());
        let has_statement = attributes.any(|(kind, _)| !is_harmless_in_element(kind));
        Ok(has_statement.then_some(()))
    });
    match with_statement {
        Ok(messages) => Ok(!messages.is_empty()),
        // The set has been deleted.
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the names of the `ct timeout` objects in all tables.
pub(super) fn timeout_policies(socket: &mut Socket) -> Result<Vec<String>> {
    const NFTA_OBJ_NAME: u16 = 2;
    const NFTA_OBJ_TYPE: u16 = 3;
    const NFT_OBJECT_CT_TIMEOUT: u32 = 7;
    let query = query(NFPROTO_UNSPEC, &[]);
    socket.dump(GET_OBJECT, &query, "objects", |_, payload| {
        let object = Attributes(body(payload));
        let is_timeout = object.number(NFTA_OBJ_TYPE) == Some(NFT_OBJECT_CT_TIMEOUT);
        Ok(is_timeout.then(|| object.text(NFTA_OBJ_NAME)))
    })
}

/// Dumps rules or elements, depending on the message type `kind`. `names` holds the table and
/// optionally the chain or set. Returns no messages if any of them does not exist.
fn list(socket: &mut Socket, kind: u16, family: u8, names: &[&str]) -> Result<Vec<Vec<u8>>> {
    let query = query(family, names);
    let messages = socket.dump(kind, &query, "rules", |_, payload| {
        Ok(Some(payload.to_vec()))
    });
    match messages {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        messages => messages,
    }
}

/// Encodes a query: `struct nfgenmsg` followed by `names`. For both rules and elements, attribute 1
/// names the table and attribute 2 the chain or set.
fn query(family: u8, names: &[&str]) -> Vec<u8> {
    let mut bytes = vec![family, 0, 0, 0];
    for (kind, name) in (1..).zip(names) {
        let terminated = [name.as_bytes(), &[0]].concat();
        bytes.extend(emit(&DefaultNla::new(kind, terminated)));
    }
    bytes
}

pub(crate) fn parse_elements(payload: &[u8]) -> Vec<SetElement> {
    let elements = Attributes(body(payload)).nested(NFTA_SET_ELEM_LIST_ELEMENTS);
    elements
        .all()
        .map(|(_, element)| parse_element(element))
        .collect()
}

fn parse_element(element: Attributes<'_>) -> SetElement {
    const NFT_SET_ELEM_INTERVAL_END: u32 = 1;
    let flags = element.number(NFTA_SET_ELEM_FLAGS).unwrap_or(0);
    let has_key =
        flags <= NFT_SET_ELEM_INTERVAL_END && element.get(NFTA_SET_ELEM_KEY_END).is_none();
    SetElement {
        key: has_key.then(|| element.value(NFTA_SET_ELEM_KEY)),
        is_end: flags == NFT_SET_ELEM_INTERVAL_END,
        verdict: verdict(element.nested(NFTA_SET_ELEM_DATA)),
        value: element.value(NFTA_SET_ELEM_DATA),
    }
}

/// Translates a rule to steps. Fails only if `read_elements` fails for a set that the rule looks
/// up.
pub(crate) fn parse_rule(payload: &[u8], read_elements: ElementReader<'_>) -> Result<DecodedRule> {
    const NFTA_LOOKUP_SET: u16 = 1;
    let attributes = Attributes(body(payload));
    // `struct nfgenmsg` begins with the family.
    let family = payload.first().copied().unwrap_or(NFPROTO_UNSPEC);
    let mut rule = DecodedRule::new();
    if let Some(comment) = read_comment(attributes.nested(NFTA_RULE_USERDATA).0) {
        rule.push(Step::Comment(comment));
    }
    // The set of the last lookup, from which a later `nat` may take its destination.
    let mut last_set = String::new();
    for (_, expression) in attributes.nested(NFTA_RULE_EXPRESSIONS).all() {
        let name = expression.text(NFTA_EXPR_NAME);
        let data = expression.nested(NFTA_EXPR_DATA);
        if name == "nat" && data.get(NFTA_NAT_REG_ADDR_MIN).is_some() {
            rule.push(Step::NewAddress(constant_addresses(&rule, data)));
        }
        match name.as_str() {
            "match" | "target" => {
                let extension_name = data.text(NFTA_MATCH_NAME);
                let revision = data.number(NFTA_MATCH_REV).unwrap_or(0);
                let info = data.nested(NFTA_MATCH_INFO).0;
                if name == "match" {
                    rule.extend(extension::condition(&extension_name, revision, info));
                } else {
                    rule.extend(extension::target(&extension_name, revision, info, family));
                }
            }
            "nat" if data.number(NFTA_NAT_TYPE) == Some(NFT_NAT_DNAT) => {
                let mut destinations = Vec::from_iter(constant_destination(&rule, data));
                // An anonymous map belongs to this rule alone, so each of its values is a possible
                // destination.
                if last_set.starts_with(ANONYMOUS_MAP) {
                    let elements = read_elements(&last_set)?;
                    destinations.extend(elements.iter().filter_map(mapped_destination));
                }
                rule.push(Step::Translate(destinations));
            }
            _ if !is_harmless(&name, each_attribute(data.0)) => rule.push(Step::Effect(name)),
            "lookup" => {
                last_set = data.text(NFTA_LOOKUP_SET);
                let step = lookup_step(&last_set, data, read_elements)?;
                rule.push(step.unwrap_or(Step::Effect(name)));
                // The evaluator expects the set's name right after the lookup step.
                rule.push(Step::Set(SetId::Nftables(last_set.clone())));
            }
            _ => {
                let step = simple_step(&name, data);
                rule.push(step.unwrap_or(Step::Effect(name)));
            }
        }
    }
    Ok(rule)
}

/// The destination of a `nat` expression, if the `earlier` steps loaded constants for its address
/// and port.
fn constant_destination(earlier: &[Step], nat: Attributes<'_>) -> Option<SocketAddr> {
    let address = constant_in(earlier, nat.register(NFTA_NAT_REG_ADDR_MIN)?)?;
    let port = constant_in(earlier, nat.register(NFTA_NAT_REG_PROTO_MIN)?)?;
    Some(SocketAddr::new(
        ip(address)?,
        u16::from_be_bytes(*port.first_chunk()?),
    ))
}

/// The addresses of a `nat` expression, if the `earlier` steps loaded constants for them.
fn constant_addresses(earlier: &[Step], nat: Attributes<'_>) -> Option<RangeInclusive<Vec<u8>>> {
    const NFTA_NAT_REG_ADDR_MAX: u16 = 4;
    let address = |kind| constant_in(earlier, nat.register(kind)?).cloned();
    Some(address(NFTA_NAT_REG_ADDR_MIN)?..=address(NFTA_NAT_REG_ADDR_MAX)?)
}

/// The constant that the `earlier` steps leave in a register. `nft` loads the constants of a
/// statement right before it, so any other step may have overwritten the register.
fn constant_in(earlier: &[Step], register: Register) -> Option<&Vec<u8>> {
    for step in earlier.iter().rev() {
        match step {
            Step::Load(to, Field::Value(bytes)) if *to == register => return Some(bytes),
            Step::Load(_, Field::Value(_)) | Step::NewAddress(_) => {}
            _ => break,
        }
    }
    None
}

/// Reads a map element's value as a destination: an address followed by a port padded to four
/// bytes.
fn mapped_destination(element: &SetElement) -> Option<SocketAddr> {
    let (address, &[high, low, _, _]) = element.value.split_last_chunk()?;
    Some(SocketAddr::new(
        ip(address)?,
        u16::from_be_bytes([high, low]),
    ))
}

/// Translates a `lookup` in `set`; `None` if the expression has no key register.
fn lookup_step(
    set: &str,
    data: Attributes<'_>,
    read_elements: ElementReader<'_>,
) -> Result<Option<Step>> {
    const NFTA_LOOKUP_SREG: u16 = 2;
    const NFTA_LOOKUP_DREG: u16 = 3;
    const NFTA_LOOKUP_FLAGS: u16 = 5;
    let Some(key) = data.register(NFTA_LOOKUP_SREG) else {
        return Ok(None);
    };
    // Only map lookups have a destination register.
    let step = match data.register(NFTA_LOOKUP_DREG) {
        Some(VERDICT_REGISTER) => dispatch_step(key, read_elements(set)?),
        Some(to) => Step::Derive { from: key, to },
        None if set.starts_with(ANONYMOUS_SET) => {
            let flags = data.number(NFTA_LOOKUP_FLAGS).unwrap_or(0);
            membership_step(key, read_elements(set)?, flags & NFT_LOOKUP_F_INV != 0)
        }
        // The elements of a named set can change at any time.
        None => Step::Test(key),
    };
    Ok(Some(step))
}

/// Translates a lookup of the `key` register in a verdict map with these elements.
fn dispatch_step(key: Register, elements: Vec<SetElement>) -> Step {
    let cases = with_keys(elements).into_iter();
    let cases = cases.filter_map(|(keys, element)| Some((keys, element.verdict?)));
    Step::Dispatch(key, cases.collect())
}

/// Translates a lookup in a set whose elements cannot change.
fn membership_step(register: Register, elements: Vec<SetElement>, is_inverted: bool) -> Step {
    let ranges: Option<_> = with_keys(elements)
        .into_iter()
        .map(|(keys, _)| keys)
        .collect();
    ranges.map_or(Step::Test(register), |ranges| Step::Compare {
        register,
        ranges,
        is_inverted,
    })
}

/// Pairs each element with the keys that it matches, if they are known. The start of an interval
/// looks just like a single value. It extends to the next element, which usually is its end marker.
fn with_keys(mut elements: Vec<SetElement>) -> Vec<(Option<RangeInclusive<Vec<u8>>>, SetElement)> {
    let has_intervals = elements.iter().any(|element| element.is_end);
    elements.sort_by_cached_key(|element| (element.key.clone(), !element.is_end));
    let mut paired = Vec::new();
    let mut elements = elements.into_iter().peekable();
    while let Some(element) = elements.next() {
        let next = elements.peek().and_then(|next| next.key.as_deref());
        let keys = element.key.clone().map(|first| {
            let last = match next {
                _ if !has_intervals => first.clone(),
                Some(next) => predecessor(next),
                None => vec![0xff; first.len()],
            };
            first..=last
        });
        if !element.is_end {
            paired.push((keys, element));
        }
    }
    paired
}

/// Subtracts one from a big-endian number.
fn predecessor(number: &[u8]) -> Vec<u8> {
    let mut bytes = number.to_vec();
    for byte in bytes.iter_mut().rev() {
        *byte = byte.wrapping_sub(1);
        if *byte != 0xff {
            break;
        }
    }
    bytes
}

/// Translates an expression that needs no set; `None` if it is unknown or has an effect.
fn simple_step(name: &str, data: Attributes<'_>) -> Option<Step> {
    /// `NFTA_RT_DREG`, `NFTA_XFRM_DREG`.
    const DREG: u16 = 1;
    match name {
        "immediate" => immediate_step(data),
        "payload" => payload_step(data),
        "meta" => meta_step(data),
        "ct" => connection_step(data),
        "cmp" => comparison_step(data),
        "range" => range_step(data),
        "bitwise" => bitwise_step(data),
        "byteorder" | "hash" => derivation_step(data),
        "fib" => route_step(data),
        "rt" | "xfrm" => Some(Step::Load(data.register(DREG)?, Field::Constant)),
        "exthdr" => extension_header_step(data),
        "counter" => Some(Step::Counter),
        "log" => Some(Step::Log),
        "reject" => Some(Step::Verdict(Verdict::Refuse)),
        _ => None,
    }
}

/// Translates `immediate`, which is a verdict or loads a constant; `None` for an unknown verdict.
fn immediate_step(data: Attributes<'_>) -> Option<Step> {
    if let Some(verdict) = verdict(data.nested(NFTA_IMMEDIATE_DATA)) {
        return Some(Step::Verdict(verdict));
    }
    match data.register(NFTA_IMMEDIATE_DREG)? {
        // The data is a verdict that `verdict` does not know, such as `NF_QUEUE`.
        VERDICT_REGISTER => None,
        to => Some(Step::Load(
            to,
            Field::Value(data.value(NFTA_IMMEDIATE_DATA)),
        )),
    }
}

/// Translates a `payload` expression that loads part of the packet.
fn payload_step(data: Attributes<'_>) -> Option<Step> {
    let offset = data.number(NFTA_PAYLOAD_OFFSET)? as usize;
    // No valid load is longer than the registers. The cap also bounds memory use if the message is
    // malformed.
    let length = REGISTERS_LENGTH.min(data.number(NFTA_PAYLOAD_LEN)? as usize);
    let field = match data.number(NFTA_PAYLOAD_BASE)? {
        NFT_PAYLOAD_LL_HEADER => Field::Header(Header::Link, offset, length),
        NFT_PAYLOAD_NETWORK_HEADER => Field::Header(Header::Network, offset, length),
        NFT_PAYLOAD_TRANSPORT_HEADER => Field::Header(Header::Transport, offset, length),
        // The packet's payload.
        _ => Field::Varying,
    };
    Some(Step::Load(data.register(NFTA_PAYLOAD_DREG)?, field))
}

/// Translates a `meta` expression that loads packet metadata, or sets the mark or priority.
fn meta_step(data: Attributes<'_>) -> Option<Step> {
    const NFTA_META_SREG: u16 = 3;
    const NFT_META_LEN: u32 = 0;
    const NFT_META_PROTOCOL: u32 = 1;
    const NFT_META_PRIORITY: u32 = 2;
    const NFT_META_MARK: u32 = 3;
    const NFT_META_IIF: u32 = 4;
    const NFT_META_OIF: u32 = 5;
    const NFT_META_OIFNAME: u32 = 7;
    const NFT_META_NFPROTO: u32 = 15;
    const NFT_META_CPU: u32 = 20;
    const NFT_META_PRANDOM: u32 = 24;
    let key = data.number(NFTA_META_KEY)?;
    if let Some(from) = data.register(NFTA_META_SREG)
        && matches!(key, NFT_META_PRIORITY | NFT_META_MARK)
    {
        return Some(Step::Assign(Some(from)));
    }
    let field = match key {
        NFT_META_PROTOCOL => Field::EtherType,
        NFT_META_MARK => Field::Mark,
        NFT_META_IIF => Field::InputIndex,
        NFT_META_OIF => Field::OutputIndex,
        NFT_META_IIFNAME => Field::InputName,
        NFT_META_OIFNAME => Field::OutputName,
        NFT_META_NFPROTO => Field::Family,
        NFT_META_L4PROTO => Field::Protocol,
        NFT_META_LEN | NFT_META_CPU | NFT_META_PRANDOM => Field::Varying,
        _ => Field::Constant,
    };
    Some(Step::Load(data.register(NFTA_META_DREG)?, field))
}

/// Translates a `ct` expression that loads a connection property, or sets the mark or labels.
fn connection_step(data: Attributes<'_>) -> Option<Step> {
    const NFT_CT_EXPIRATION: u32 = 5;
    const NFT_CT_LABELS: u32 = 13;
    const NFT_CT_PKTS: u32 = 14;
    const NFT_CT_BYTES: u32 = 15;
    const NFT_CT_AVGPKT: u32 = 16;
    let key = data.number(NFTA_CT_KEY)?;
    if let Some(from) = data.register(NFTA_CT_SREG)
        && matches!(key, NFT_CT_MARK | NFT_CT_LABELS)
    {
        return Some(Step::Assign(Some(from)));
    }
    let field = match key {
        NFT_CT_STATE => Field::State,
        NFT_CT_DIRECTION => Field::Direction,
        NFT_CT_STATUS => Field::Status,
        NFT_CT_MARK => Field::ConnectionMark,
        NFT_CT_EXPIRATION | NFT_CT_PKTS | NFT_CT_BYTES | NFT_CT_AVGPKT => Field::Varying,
        _ => Field::Constant,
    };
    Some(Step::Load(data.register(NFTA_CT_DREG)?, field))
}

/// Translates `cmp` to a range check: `!=`, `>` and `<` are the negations of `==`, `<=` and `>=`.
fn comparison_step(data: Attributes<'_>) -> Option<Step> {
    const NFTA_CMP_SREG: u16 = 1;
    const NFTA_CMP_OP: u16 = 2;
    const NFT_CMP_EQ: u32 = 0;
    const NFT_CMP_NEQ: u32 = 1;
    const NFT_CMP_LT: u32 = 2;
    const NFT_CMP_LTE: u32 = 3;
    const NFT_CMP_GT: u32 = 4;
    let value = data.value(NFTA_CMP_DATA);
    let operator = data.number(NFTA_CMP_OP)?;
    let lowest = vec![0; value.len()];
    let highest = vec![0xff; value.len()];
    let range = match operator {
        NFT_CMP_EQ | NFT_CMP_NEQ => value.clone()..=value,
        NFT_CMP_LTE | NFT_CMP_GT => lowest..=value,
        // `NFT_CMP_GTE` and `NFT_CMP_LT`.
        _ => value..=highest,
    };
    Some(Step::Compare {
        register: data.register(NFTA_CMP_SREG)?,
        ranges: vec![range],
        is_inverted: matches!(operator, NFT_CMP_NEQ | NFT_CMP_GT | NFT_CMP_LT),
    })
}

fn range_step(data: Attributes<'_>) -> Option<Step> {
    Some(Step::Compare {
        register: data.register(NFTA_RANGE_SREG)?,
        ranges: vec![data.value(NFTA_RANGE_FROM_DATA)..=data.value(NFTA_RANGE_TO_DATA)],
        is_inverted: data.number(NFTA_RANGE_OP)? != NFT_RANGE_EQ,
    })
}

/// Translates `bitwise`. Without a mask it is a shift, whose result we don't compute.
fn bitwise_step(data: Attributes<'_>) -> Option<Step> {
    if data.get(NFTA_BITWISE_MASK).is_none() {
        return derivation_step(data);
    }
    Some(Step::Mask {
        from: data.register(NFTA_BITWISE_SREG)?,
        to: data.register(NFTA_BITWISE_DREG)?,
        mask: data.value(NFTA_BITWISE_MASK),
        xor: data.value(NFTA_BITWISE_XOR),
    })
}

/// Translates `bitwise`, `byteorder` or `hash` to an unknown function of a register.
fn derivation_step(data: Attributes<'_>) -> Option<Step> {
    /// `NFTA_…_SREG` and `NFTA_…_DREG` of all three expressions.
    const SREG: u16 = 1;
    const DREG: u16 = 2;
    Some(Step::Derive {
        from: data.register(SREG)?,
        to: data.register(DREG)?,
    })
}

/// Translates `fib`, which looks up the route to the source or the destination.
fn route_step(data: Attributes<'_>) -> Option<Step> {
    const NFTA_FIB_RESULT: u16 = 2;
    const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
    const NFTA_FIB_F_DADDR: u32 = 1 << 1;
    const NFTA_FIB_F_OIF: u32 = 1 << 4;
    const NFTA_FIB_F_PRESENT: u32 = 1 << 5;
    const RTN_UNICAST: u32 = 1;
    let flags = data.number(NFTA_FIB_FLAGS).unwrap_or(0);
    let is_type = data.number(NFTA_FIB_RESULT) == Some(NFT_FIB_RESULT_ADDRTYPE);
    let is_of_source = flags & NFTA_FIB_F_SADDR != 0;
    let tests_presence = flags & (NFTA_FIB_F_PRESENT | NFTA_FIB_F_OIF) == NFTA_FIB_F_PRESENT;
    let field = if is_type && flags == NFTA_FIB_F_DADDR {
        Field::BetweenPods(RTN_UNICAST)
    } else if is_of_source && tests_presence && !is_type {
        // The reverse path check, which packets between pods pass.
        Field::BetweenPods(1)
    } else if is_of_source {
        Field::Origin
    } else {
        Field::Constant
    };
    Some(Step::Load(data.register(NFTA_FIB_DREG)?, field))
}

/// Translates `exthdr`, which loads an IPv6 extension header or an option.
fn extension_header_step(data: Attributes<'_>) -> Option<Step> {
    const NFTA_EXTHDR_DREG: u16 = 1;
    const NFTA_EXTHDR_OP: u16 = 6;
    const NFT_EXTHDR_OP_IPV6: u32 = 0;
    // The packets that we model have no IPv6 extension headers, but they do have TCP options.
    let field = match data.number(NFTA_EXTHDR_OP) {
        None | Some(NFT_EXTHDR_OP_IPV6) => Field::Constant,
        Some(_) => Field::Varying,
    };
    Some(Step::Load(data.register(NFTA_EXTHDR_DREG)?, field))
}

/// Reads the verdict from an expression's or element's data; `None` for a plain value or
/// `NF_QUEUE`.
fn verdict(data: Attributes<'_>) -> Option<Verdict> {
    let verdict = data.get(NFTA_DATA_VERDICT)?;
    match verdict.number(NFTA_VERDICT_CODE)? {
        NF_DROP => Some(Verdict::Refuse),
        NF_ACCEPT => Some(Verdict::Accept),
        NFT_CONTINUE | NFT_BREAK => Some(Verdict::Continue),
        NFT_JUMP => Some(Verdict::Jump(verdict.text(NFTA_VERDICT_CHAIN))),
        NFT_GOTO => Some(Verdict::Goto(verdict.text(NFTA_VERDICT_CHAIN))),
        NFT_RETURN => Some(Verdict::Return),
        _ => None,
    }
}

/// The value of an attribute, read as a list of attributes.
#[derive(Clone, Copy, Default)]
pub(super) struct Attributes<'a>(pub &'a [u8]);

impl<'a> Attributes<'a> {
    /// The type and the value of each attribute.
    fn all(self) -> impl Iterator<Item = (u16, Attributes<'a>)> {
        each_attribute(self.0).map(|(kind, value)| (kind, Self(value)))
    }

    /// The value of the first attribute of a type, if there is one.
    pub fn get(self, kind: u16) -> Option<Self> {
        self.all()
            .find(|(found, _)| *found == kind)
            .map(|(_, value)| value)
    }

    /// The value of the first attribute of a type; empty if there is none.
    pub fn nested(self, kind: u16) -> Self {
        self.get(kind).unwrap_or_default()
    }

    /// A string attribute; empty if there is none.
    pub fn text(self, kind: u16) -> String {
        text(self.nested(kind).0)
    }

    /// Reads a big-endian `u32` attribute; `None` if it is missing or has the wrong length.
    pub fn number(self, kind: u16) -> Option<u32> {
        let bytes = self.get(kind)?.0.try_into().ok()?;
        Some(u32::from_be_bytes(bytes))
    }

    /// The bytes of the constant in an attribute; empty if it has none.
    fn value(self, kind: u16) -> Vec<u8> {
        self.nested(kind).nested(NFTA_DATA_VALUE).0.to_vec()
    }

    /// The register that an attribute names, as an offset in bytes.
    ///
    /// The kernel has two numberings for the same memory. The numbers up to `NFT_REG_4` count
    /// registers of 16 bytes. The numbers from `NFT_REG32_00`, which is 8, count registers of four
    /// bytes, and begin at the offset 16.
    fn register(self, kind: u16) -> Option<Register> {
        const NFT_REG_4: usize = 4;
        let number = self.number(kind)? as usize;
        if number <= NFT_REG_4 {
            Some(number * 16)
        } else {
            Some((number - 4).saturating_mul(4))
        }
    }
}
