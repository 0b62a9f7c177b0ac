//! Expressions that decide which pods may connect: lookups of addresses and ports, and rejections.

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{
    Cmp, DataAttribute, Expressions, Lookup, MetaKey, Operator, Register,
};

use super::service::header;
use super::{
    Expr, Field, NETWORK_HEADER, Op, ServiceKey, Step, TRANSPORT_HEADER, attribute, compare,
    load_meta, member, payload, untyped,
};
use crate::nft::set::Type;

/// `NFT_CT_DIRECTION`, include/uapi/linux/netfilter/nf_tables.h.
const DIRECTION: u32 = 1;
/// `IPPROTO_ICMP` and `IPPROTO_ICMPV6`.
const ICMP: u8 = 1;
const ICMPV6: u8 = 58;
/// `NFT_REJECT_ICMPX_UNREACH`.
const ICMPX: u32 = 2;

impl Expr {
    /// `ct direction reply`.
    pub fn ct_direction_reply() -> Self {
        /// `NFTA_CT_DREG`, `NFTA_CT_KEY`; `IP_CT_DIR_REPLY`.
        const FIELDS: [u16; 2] = [1, 2];
        const REPLY: u8 = 1;
        let fields = [(FIELDS[0], Register::Reg1.into()), (FIELDS[1], DIRECTION)];
        Self(vec![untyped("ct", &fields), compare(vec![REPLY])])
    }

    /// `ip saddr NETWORK ip saddr != @SET`, with the address family of the network.
    pub fn source_missing_in_set(network: IpNetwork, set: &str) -> Self {
        Self::missing_in_set(Field::Source, network, set)
    }

    /// `ip daddr NETWORK ip daddr != @SET`, with the address family of the network.
    pub fn destination_missing_in_set(network: IpNetwork, set: &str) -> Self {
        Self::missing_in_set(Field::Destination, network, set)
    }

    fn missing_in_set(field: Field, network: IpNetwork, set: &str) -> Self {
        let address = field.load(IpFamily::of(network.ip()));
        Self::within(field, network, Op::Equal)
            .then(Self(vec![address]))
            .but_not_in_set(set)
    }

    /// `!= @SET` for the value that the previous expression has compared.
    #[must_use]
    pub fn but_not_in_set(self, set: &str) -> Self {
        /// `NFT_LOOKUP_F_INV`.
        const INVERTED: u32 = 1;
        let lookup = Expressions::Lookup(vec![
            Lookup::Set(set.to_owned()),
            Lookup::SourceRegister(Register::Reg1),
            Lookup::Flags(INVERTED),
        ]);
        self.then(Self(vec![lookup.into()]))
    }

    /// Appends a number to the key of the last lookup, in a set with keys of this type.
    #[must_use]
    pub fn numbered(mut self, key: Type, number: u32) -> Self {
        /// `NFT_REG32_00`, the first part of the key; `NFTA_IMMEDIATE_DREG`, `NFTA_IMMEDIATE_DATA`, `NFTA_DATA_VALUE`.
        const FIRST: u32 = 8;
        const FIELDS: [u16; 2] = [1, 2 | NLA_F_NESTED];
        const VALUE: u16 = 1;
        // The number is the last of the parts, which have four bytes each.
        let register = FIRST + key.length() / 4 - 1;
        let value = attribute(VALUE, &number.to_ne_bytes());
        let fields = [
            attribute(FIELDS[0], &register.to_be_bytes()),
            attribute(FIELDS[1], &value),
        ];
        let lookup = self.0.pop();
        self.0.push(Step::new("immediate", fields.concat()));
        self.0.extend(lookup);
        self
    }

    /// `ip saddr . ip daddr @SET`, or the same for IPv6.
    pub fn addresses_in_set(family: IpFamily, set: &str) -> Self {
        // One load could read both fields, but `nft` cannot load its own listing of such a rule.
        let (offset, length, second) = match family {
            IpFamily::Ipv4 => (12, 4, Register::Reg32_01),
            IpFamily::Ipv6 => (8, 16, Register::Reg2),
        };
        Self::of_family(family).then(Self(vec![
            payload(NETWORK_HEADER, offset, length),
            header(second, NETWORK_HEADER, offset + length, length),
            member(set),
        ]))
    }

    /// `ip daddr . meta l4proto . th dport @SET`, or the same for IPv6.
    pub fn service_in_set(family: IpFamily, set: &str) -> Self {
        let key = ServiceKey {
            family,
            by_address: true,
        };
        Self::of_family(family)
            .then(Self(key.load()))
            .then(Self(vec![member(set)]))
    }

    /// `meta l4proto PROTOCOL th dport FIRST-LAST`. The ports are not compared if the range contains all of them, so that later
    /// fragments match, which have no ports.
    pub fn destination_ports(protocol: u8, first: u16, last: u16) -> Self {
        let mut steps = vec![load_meta(MetaKey::L4Proto), compare(vec![protocol])];
        if (first, last) != (0, u16::MAX) {
            steps.push(payload(TRANSPORT_HEADER, 2, 2));
            let bounds = [
                (Operator::GreatherThanEqual, first),
                (Operator::LessThanEqual, last),
            ];
            steps.extend(bounds.map(|(operator, port)| {
                Expressions::Cmp(vec![
                    Cmp::SourceRegister(Register::Reg1),
                    Cmp::Op(operator),
                    Cmp::Data(DataAttribute::Value(port.to_be_bytes().to_vec())),
                ])
                .into()
            }));
        }
        Self(steps)
    }

    /// `icmpv6 type nd-neighbor-solicit`, and `nd-neighbor-advert`.
    pub fn neighbour_discovery() -> [Self; 2] {
        /// RFC 4861, section 4.
        const TYPES: [u8; 2] = [135, 136];
        TYPES.map(|kind| Self::icmp(ICMPV6, kind))
    }

    /// `icmpv6 type packet-too-big`.
    pub fn packet_too_big() -> Self {
        Self::icmp(ICMPV6, 2)
    }

    /// `icmp type redirect`, or `icmpv6 type nd-redirect`.
    pub fn redirect(family: IpFamily) -> Self {
        match family {
            IpFamily::Ipv4 => Self::icmp(ICMP, 5),
            IpFamily::Ipv6 => Self::icmp(ICMPV6, 137),
        }
    }

    fn icmp(protocol: u8, kind: u8) -> Self {
        Self(vec![
            load_meta(MetaKey::L4Proto),
            compare(vec![protocol]),
            payload(TRANSPORT_HEADER, 0, 1),
            compare(vec![kind]),
        ])
    }

    /// `meta l4proto tcp reject with tcp reset`.
    pub fn reject_tcp() -> Self {
        /// `IPPROTO_TCP`; `NFT_REJECT_TCP_RST`.
        const TCP: u8 = 6;
        const RESET: u32 = 1;
        let tcp = vec![load_meta(MetaKey::L4Proto), compare(vec![TCP])];
        Self(tcp).then(Self::reject(RESET, 0))
    }

    /// `reject with icmpx admin-prohibited`.
    pub fn reject_prohibited() -> Self {
        /// `NFT_REJECT_ICMPX_ADMIN_PROHIBITED`.
        const PROHIBITED: u8 = 3;
        Self::reject(ICMPX, PROHIBITED)
    }

    /// `reject`, which is `reject with icmpx port-unreachable`.
    pub fn reject_port_unreachable() -> Self {
        /// `NFT_REJECT_ICMPX_PORT_UNREACH`.
        const PORT_UNREACHABLE: u8 = 1;
        Self::reject(ICMPX, PORT_UNREACHABLE)
    }

    fn reject(kind: u32, code: u8) -> Self {
        /// `NFTA_REJECT_TYPE`, `NFTA_REJECT_ICMP_CODE`.
        const FIELDS: [u16; 2] = [1, 2];
        let fields = [
            attribute(FIELDS[0], &kind.to_be_bytes()),
            attribute(FIELDS[1], &[code]),
        ];
        Self(vec![Step::new("reject", fields.concat())])
    }

    /// `counter`.
    #[must_use]
    pub fn counted(self) -> Self {
        self.then(Self(vec![Step::new("counter", Vec::new())]))
    }
}
