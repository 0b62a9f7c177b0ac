//! Expressions for access control between pods: address and port lookups, and rejects.

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{Expressions, Lookup, MetaKey, Operator, Register};

use super::{
    AddressField, Expr, ICMPV6, Op, ServiceKey, Step, TCP, attribute, compare, comparison,
    encode_step, is_in_set, load_destination_port, load_meta, load_payload,
};
use crate::netfilter::{
    IP_CT_DIR_REPLY, NFT_CT_DIRECTION, NFT_LOOKUP_F_INV, NFT_PAYLOAD_TRANSPORT_HEADER, NFT_REG_1,
    NFT_REG32_00, NFTA_CT_DREG, NFTA_CT_KEY, NFTA_DATA_VALUE, NFTA_IMMEDIATE_DATA,
    NFTA_IMMEDIATE_DREG,
};
use crate::nft::set::Type;

const IPPROTO_ICMP: u8 = 1;
/// Rejects with the ICMP or ICMPv6 error that fits the packet.
const NFT_REJECT_ICMPX_UNREACH: u32 = 2;

impl Expr {
    pub fn ct_direction_reply() -> Self {
        let fields = [(NFTA_CT_DREG, NFT_REG_1), (NFTA_CT_KEY, NFT_CT_DIRECTION)];
        Self(vec![
            encode_step("ct", &fields),
            compare(vec![IP_CT_DIR_REPLY]),
        ])
    }

    /// `ip saddr NETWORK ip saddr != @SET`, with the address family of the network.
    pub fn source_missing_in_set(network: IpNetwork, set: &str) -> Self {
        Self::missing_in_set(AddressField::Source, network, set)
    }

    /// `ip daddr NETWORK ip daddr != @SET`, with the address family of the network.
    pub fn destination_missing_in_set(network: IpNetwork, set: &str) -> Self {
        Self::missing_in_set(AddressField::Destination, network, set)
    }

    fn missing_in_set(field: AddressField, network: IpNetwork, set: &str) -> Self {
        // The comparison with the network masks the register, so the address is loaded again.
        let address = field.load(IpFamily::of(network.ip()));
        Self::within(field, network, Op::Equal)
            .then(Self(vec![address]))
            .but_not_in_set(set)
    }

    /// `!= @SET` for the value that `self` has left in the first register.
    #[must_use]
    pub fn but_not_in_set(self, set: &str) -> Self {
        let lookup = Expressions::Lookup(vec![
            Lookup::Set(set.to_owned()),
            Lookup::SourceRegister(Register::Reg1),
            Lookup::Flags(NFT_LOOKUP_F_INV),
        ]);
        self.then(Self(vec![lookup.into()]))
    }

    /// Appends a number to the key of the lookup that ends `self`. `key` is the set's key type,
    /// including that number.
    #[must_use]
    pub fn numbered(mut self, key: Type, number: u32) -> Self {
        // The key fills 4-byte registers starting with the first, and the number goes in the last
        // one.
        let last_register = NFT_REG32_00 + key.length() / 4 - 1;
        let value = attribute(NFTA_DATA_VALUE, &number.to_ne_bytes());
        let fields = [
            attribute(NFTA_IMMEDIATE_DREG, &last_register.to_be_bytes()),
            attribute(NFTA_IMMEDIATE_DATA | NLA_F_NESTED, &value),
        ];
        // The number must be loaded before the lookup.
        let lookup = self.0.pop();
        self.0.push(Step::new("immediate", fields.concat()));
        self.0.extend(lookup);
        self
    }

    /// `ip saddr . ip daddr @SET`, or the same for IPv6.
    pub fn addresses_in_set(family: IpFamily, set: &str) -> Self {
        // A single load could read both fields, but `nft` would then be unable to reload its own
        // listing of the rule.
        let register_behind_source = family.choose(Register::Reg32_01, Register::Reg2);
        Self::of_family(family).then(Self(vec![
            AddressField::Source.load(family),
            AddressField::Destination.load_into(register_behind_source, family),
            is_in_set(set),
        ]))
    }

    /// `ip daddr . meta l4proto . th dport @SET`, or the same for IPv6.
    pub fn service_in_set(family: IpFamily, set: &str) -> Self {
        let key = ServiceKey {
            family,
            by_address: true,
        };
        Self::service_key_in_set(key, set)
    }

    /// `meta l4proto PROTOCOL th dport FIRST-LAST`. The full port range skips the port comparison,
    /// so that non-first fragments, which have no ports, also match.
    pub fn destination_ports(protocol: u8, first: u16, last: u16) -> Self {
        let mut steps = vec![load_meta(MetaKey::L4Proto), compare(vec![protocol])];
        let has_all_ports = first == 0 && last == u16::MAX;
        if !has_all_ports {
            steps.push(load_destination_port());
            let [first, last] = [first, last].map(|port| port.to_be_bytes().to_vec());
            steps.push(comparison(Operator::GreatherThanEqual, first));
            steps.push(comparison(Operator::LessThanEqual, last));
        }
        Self(steps)
    }

    /// `icmpv6 type nd-neighbor-solicit`, and `nd-neighbor-advert`.
    pub fn neighbour_discovery() -> [Self; 2] {
        // RFC 4861, section 4.
        const SOLICITATION: u8 = 135;
        const ADVERTISEMENT: u8 = 136;
        [
            Self::icmp(ICMPV6, SOLICITATION),
            Self::icmp(ICMPV6, ADVERTISEMENT),
        ]
    }

    /// `icmpv6 type packet-too-big`.
    pub fn packet_too_big() -> Self {
        /// RFC 4443, section 3.2.
        const PACKET_TOO_BIG: u8 = 2;
        Self::icmp(ICMPV6, PACKET_TOO_BIG)
    }

    /// `icmp type redirect`, or `icmpv6 type nd-redirect`.
    pub fn redirect(family: IpFamily) -> Self {
        const ICMP_REDIRECT: u8 = 5;
        const ND_REDIRECT: u8 = 137;
        let (protocol, kind) = family.choose((IPPROTO_ICMP, ICMP_REDIRECT), (ICMPV6, ND_REDIRECT));
        Self::may_have_type(kind).then(Self::icmp(protocol, kind))
    }

    /// Matches ICMP or ICMPv6 messages of one type, which is the first byte of their header.
    pub(super) fn icmp(protocol: u8, message_type: u8) -> Self {
        Self(vec![
            load_meta(MetaKey::L4Proto),
            compare(vec![protocol]),
            load_payload(NFT_PAYLOAD_TRANSPORT_HEADER, 0, 1),
            compare(vec![message_type]),
        ])
    }

    /// `meta l4proto tcp reject with tcp reset`.
    pub fn reject_tcp() -> Self {
        const NFT_REJECT_TCP_RST: u32 = 1;
        const NO_ICMP_CODE: u8 = 0;
        let tcp = vec![load_meta(MetaKey::L4Proto), compare(vec![TCP])];
        Self(tcp).then(Self::reject(NFT_REJECT_TCP_RST, NO_ICMP_CODE))
    }

    /// `reject with icmpx admin-prohibited`.
    pub fn reject_prohibited() -> Self {
        /// `NFT_REJECT_ICMPX_ADMIN_PROHIBITED`.
        const PROHIBITED: u8 = 3;
        Self::reject(NFT_REJECT_ICMPX_UNREACH, PROHIBITED)
    }

    /// `reject`, which is `reject with icmpx port-unreachable`.
    pub fn reject_port_unreachable() -> Self {
        /// `NFT_REJECT_ICMPX_PORT_UNREACH`.
        const PORT_UNREACHABLE: u8 = 1;
        Self::reject(NFT_REJECT_ICMPX_UNREACH, PORT_UNREACHABLE)
    }

    /// The `reject` statement, with a reply kind (`NFT_REJECT_…`) and, for ICMP, its code.
    fn reject(kind: u32, code: u8) -> Self {
        const NFTA_REJECT_TYPE: u16 = 1;
        const NFTA_REJECT_ICMP_CODE: u16 = 2;
        let fields = [
            attribute(NFTA_REJECT_TYPE, &kind.to_be_bytes()),
            attribute(NFTA_REJECT_ICMP_CODE, &[code]),
        ];
        Self(vec![Step::new("reject", fields.concat())])
    }

    /// `counter`.
    #[must_use]
    pub fn counted(self) -> Self {
        self.then(Self(vec![Step::new("counter", Vec::new())]))
    }
}
