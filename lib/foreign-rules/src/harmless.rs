//! The allowlist of nftables expressions, attributes and values that let a connection stay on the
//! fast path. Anything else counts as a per-packet effect, including whatever future kernels add.
//!
//! The fast path bypasses the firewall, so *harmless* means that an expression doesn't need to see
//! every packet.
//!
//! Each list mirrors an `enum` in include/uapi/linux/netfilter/nf_tables.h, with the common prefix
//! stripped from the names. A name's position in the list is its value in the kernel, and `!` marks
//! it as harmful.

/// Each expression with its `enum nft_NAME_attributes`.
const EXPRESSIONS: [(&str, &str); 17] = [
    ("bitwise", "!UNSPEC SREG DREG LEN MASK XOR OP DATA !SREG2"),
    ("byteorder", "!UNSPEC SREG DREG OP LEN SIZE"),
    ("cmp", "!UNSPEC SREG OP DATA"),
    ("counter", "!UNSPEC BYTES PACKETS PAD"),
    ("ct", "!UNSPEC DREG KEY DIRECTION SREG"),
    ("exthdr", "!UNSPEC DREG TYPE OFFSET LEN FLAGS OP !SREG"),
    ("fib", "!UNSPEC DREG RESULT FLAGS"),
    (
        "hash",
        "!UNSPEC SREG DREG LEN MODULUS SEED OFFSET TYPE !SET_NAME !SET_ID",
    ),
    ("immediate", "!UNSPEC DREG DATA"),
    ("log", "!UNSPEC GROUP PREFIX SNAPLEN QTHRESHOLD LEVEL FLAGS"),
    ("lookup", "!UNSPEC SET SREG DREG SET_ID FLAGS"),
    ("meta", "!UNSPEC DREG KEY SREG"),
    (
        "payload",
        "!UNSPEC DREG BASE OFFSET LEN !SREG !CSUM_TYPE !CSUM_OFFSET !CSUM_FLAGS",
    ),
    ("range", "!UNSPEC SREG OP FROM_DATA TO_DATA"),
    ("reject", "!UNSPEC TYPE ICMP_CODE"),
    ("rt", "!UNSPEC DREG KEY"),
    ("xfrm", "!UNSPEC DREG KEY DIR SPNUM"),
];

/// The attributes whose value is an `enum`. Each row holds the enum's name without `nft_` (which
/// starts with the expression's name), the attribute type, and the members. For flags, a member's
/// position is its bit number.
const VALUES: [(&str, u16, &str); 15] = [
    ("bitwise_ops", 6, "MASK_XOR LSHIFT RSHIFT !AND !OR !XOR"),
    ("byteorder_ops", 3, "NTOH HTON"),
    ("cmp_ops", 2, "EQ NEQ LT LTE GT GTE"),
    (
        "ct_keys",
        2,
        "STATE DIRECTION STATUS MARK SECMARK EXPIRATION HELPER L3PROTOCOL SRC DST PROTOCOL PROTO_SRC PROTO_DST LABELS PKTS BYTES \
         AVGPKT ZONE EVENTMASK SRC_IP DST_IP SRC_IP6 DST_IP6 ID",
    ),
    ("exthdr_flags", 5, "PRESENT"),
    ("exthdr_op", 6, "IPV6 TCPOPT IPV4 SCTP DCCP"),
    ("fib_flags", 3, "SADDR DADDR MARK IIF OIF PRESENT"),
    ("fib_result", 2, "!UNSPEC OIF OIFNAME ADDRTYPE"),
    ("hash_types", 7, "JENKINS !SYM"),
    ("lookup_flags", 5, "INV"),
    (
        "meta_keys",
        2,
        "LEN PROTOCOL PRIORITY MARK IIF OIF IIFNAME OIFNAME IFTYPE OIFTYPE SKUID SKGID NFTRACE RTCLASSID SECMARK NFPROTO L4PROTO \
         BRI_IIFNAME BRI_OIFNAME PKTTYPE CPU IIFGROUP OIFGROUP CGROUP PRANDOM SECPATH IIFKIND OIFKIND BRI_IIFPVID BRI_IIFVPROTO TIME_NS \
         TIME_DAY TIME_HOUR SDIF SDIFNAME !BRI_BROUTE",
    ),
    (
        "payload_bases",
        2,
        "LL_HEADER NETWORK_HEADER TRANSPORT_HEADER INNER_HEADER !TUN_HEADER",
    ),
    ("range_ops", 2, "EQ NEQ"),
    ("rt_keys", 2, "CLASSID NEXTHOP4 NEXTHOP6 TCPMSS XFRM"),
    (
        "xfrm_keys",
        2,
        "!UNSPEC DADDR_IP4 DADDR_IP6 SADDR_IP4 SADDR_IP6 REQID SPI",
    ),
];

/// `enum nft_set_elem_attributes`.
const ELEMENT: &str =
    "!UNSPEC KEY DATA FLAGS TIMEOUT EXPIRATION USERDATA !EXPR PAD !OBJREF KEY_END !EXPRESSIONS";

/// Whether the expression `name` is harmless with these attributes, given by type and value.
pub(super) fn is_harmless<'a>(
    name: &str,
    mut attributes: impl Iterator<Item = (u16, &'a [u8])>,
) -> bool {
    let Some((_, known_attributes)) = EXPRESSIONS.iter().find(|(known, _)| *known == name) else {
        return false;
    };
    attributes.all(|(kind, value)| {
        is_harmless_member(known_attributes, kind.into()) && is_harmless_value(name, kind, value)
    })
}

/// Whether an attribute of this type is harmless in a set element.
pub(super) fn is_harmless_in_element(kind: u16) -> bool {
    is_harmless_member(ELEMENT, kind.into())
}

/// Whether this value of an expression's attribute is harmless. Attributes that aren't in
/// [`VALUES`] are harmless with any value.
fn is_harmless_value(expression: &str, attribute: u16, value: &[u8]) -> bool {
    let row = VALUES.iter().find(|(enum_name, kind, _)| {
        let its_expression = enum_name.split('_').next();
        *kind == attribute && its_expression == Some(expression)
    });
    let Some((enum_name, _, members)) = row else {
        return true;
    };
    // We can't interpret a value of any other length, so treat it as harmful.
    let Ok(number) = value.try_into().map(u32::from_be_bytes) else {
        return false;
    };
    if enum_name.ends_with("_flags") {
        let mut set_bits = (0..u32::BITS).filter(|bit| number & (1_u32 << bit) != 0);
        set_bits.all(|bit| is_harmless_member(members, bit))
    } else {
        is_harmless_member(members, number)
    }
}

/// Whether the list has a member at this position that is not marked with `!`.
fn is_harmless_member(list: &str, position: u32) -> bool {
    let member = list.split(' ').nth(position as usize);
    member.is_some_and(|name| !name.starts_with('!'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Name prefixes of the remaining enums: harmful expressions and objects, details that can't
    /// change a verdict, and the ruleset's structure.
    const OTHERS: &str = "connlimit ct_expectation ct_helper ct_timeout dup dynset fwd inner last limit masq nat ng objref offload osf payload_csum queue \
        quota redir secmark socket synproxy tproxy tunnel log_level reject_inet reject_types chain data devices expr flowtable gen hook list object \
        registers rule set table trace verdict";

    #[test]
    #[ignore = "needs the kernel headers of Debian 12"]
    fn each_definition_of_the_installed_header_is_listed() {
        let header = std::fs::read_to_string("/usr/include/linux/netfilter/nf_tables.h").unwrap();
        let attributes = EXPRESSIONS
            .into_iter()
            .chain([("set_elem", ELEMENT)])
            .map(|(name, list)| (format!("{name}_attributes"), list));
        let mut lists: Vec<_> = attributes
            .chain(VALUES.map(|(name, _, list)| (name.to_owned(), list)))
            .collect();
        for definition in header.split("\nenum nft_").skip(1) {
            let (name, body) = definition
                .split_once("};")
                .unwrap()
                .0
                .split_once(" {")
                .unwrap();
            let Some((_, list)) = lists.extract_if(.., |(known, _)| known == name).next() else {
                assert!(
                    OTHERS.split(' ').any(|start| name.starts_with(start)),
                    "nft_{name} is on no list"
                );
                continue;
            };
            let members = body
                .lines()
                .filter_map(|line| line.trim().split([',', ' ', '\t']).next())
                .filter(|word| word.starts_with("NFT"));
            let mut listed = list.split(' ').map(|name| name.trim_start_matches('!'));
            // Older headers have another name for the first operation.
            for member in members.map(|member| member.replace("BITWISE_BOOL", "BITWISE_MASK_XOR")) {
                assert!(
                    listed.next().is_some_and(|name| member.ends_with(name)),
                    "{member} is not listed"
                );
            }
        }
        assert_eq!(lists, []);
    }

    #[test]
    fn unknown_expressions_attributes_and_values_are_harmful() {
        for (name, kind, value, expected) in [
            ("meta", 2, 3_u32, true),
            ("meta", 2, 90, false),
            ("meta", 9, 0, false),
            ("lookup", 5, 1, true),
            ("lookup", 5, 3, false),
            ("new", 1, 0, false),
        ] {
            assert_eq!(
                is_harmless(name, [(kind, &value.to_be_bytes()[..])].into_iter()),
                expected,
                "{name} {kind} {value}"
            );
        }
    }
}
