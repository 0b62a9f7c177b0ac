//! Expressions that change packets. Recent kernels reject them in user namespaces (`nft_payload_set_init`, net/netfilter/nft_payload.c).

use base::IpFamily;
use netlink_packet_netfilter::nftables::{MetaKey, Register};

use super::{
    Expr, NETWORK_HEADER, Step, TRANSPORT_HEADER, attribute, compare, load, load_meta, untyped,
};

/// A field of a header, and the checksums that cover it.
pub(super) struct HeaderField {
    pub header: u32,
    pub offset: u32,
    pub length: u32,
    /// The offset of the checksum in the same header, if it has one.
    pub checksum: Option<u32>,
}

pub(super) const IPV4_SOURCE: HeaderField = HeaderField {
    offset: 12,
    ..IPV4_DESTINATION
};
pub(super) const IPV4_DESTINATION: HeaderField = HeaderField {
    header: NETWORK_HEADER,
    offset: 16,
    length: 4,
    checksum: Some(10),
};
pub(super) const IPV6_SOURCE: HeaderField = HeaderField {
    offset: 8,
    ..IPV6_DESTINATION
};
const IPV6_DESTINATION: HeaderField = HeaderField {
    header: NETWORK_HEADER,
    offset: 24,
    length: 16,
    checksum: None,
};
pub(super) const UDP_SOURCE: HeaderField = HeaderField {
    offset: 0,
    ..UDP_DESTINATION
};
pub(super) const UDP_DESTINATION: HeaderField = HeaderField {
    header: TRANSPORT_HEADER,
    offset: 2,
    length: 2,
    checksum: Some(6),
};
const TCP_DESTINATION: HeaderField = HeaderField {
    checksum: Some(16),
    ..UDP_DESTINATION
};

impl Expr {
    /// `udp dport set PORT`. The packets must have a checksum, as those of Linux's VXLAN devices do by default.
    pub fn set_udp_destination_port(port: u16) -> Self {
        UDP_DESTINATION.set(&port.to_be_bytes())
    }

    /// `ip daddr set ct original ip daddr tcp dport set ct original proto-dst`, and the same for IPv6: one expression for each family.
    /// They undo the destination NAT of a TCP packet in the original direction.
    pub fn restore_tcp_destination() -> [Self; 2] {
        /// `IPPROTO_TCP`; `NFT_CT_PROTO_DST`, `NFT_CT_DST_IP` and `NFT_CT_DST_IP6`.
        const TCP: u8 = 6;
        const PORT: u32 = 12;
        const IPV4_ADDRESS: u32 = 20;
        const IPV6_ADDRESS: u32 = 22;
        let restore = |key, address: HeaderField| {
            Self(vec![
                load_meta(MetaKey::L4Proto),
                compare(vec![TCP]),
                load_original(key, Register::Reg1.into()),
                address.store(),
                load_original(PORT, Register::Reg1.into()),
                TCP_DESTINATION.store(),
            ])
        };
        [
            Self::of_family(IpFamily::Ipv4).then(restore(IPV4_ADDRESS, IPV4_DESTINATION)),
            Self::of_family(IpFamily::Ipv6).then(restore(IPV6_ADDRESS, IPV6_DESTINATION)),
        ]
    }
}

impl HeaderField {
    /// Writes a constant to the field.
    pub fn set(&self, value: &[u8]) -> Expr {
        Expr(vec![load(Register::Reg1, value.to_vec()), self.store()])
    }

    /// Writes the loaded value to the field.
    pub fn store(&self) -> Step {
        /// `NFTA_PAYLOAD_BASE`, `_OFFSET`, `_LEN`, `_SREG`, `_CSUM_TYPE`, `_CSUM_OFFSET` and `_CSUM_FLAGS`.
        const FIELDS: [u16; 7] = [2, 3, 4, 5, 6, 7, 8];
        let values = [
            self.header,
            self.offset,
            self.length,
            Register::Reg1.into(),
            // `NFT_PAYLOAD_CSUM_INET` is 1.
            self.checksum.is_some().into(),
            self.checksum.unwrap_or_default(),
            // So is `NFT_PAYLOAD_L4CSUM_PSEUDOHDR`: the checksum of the transport header covers the addresses.
            (self.header == NETWORK_HEADER).into(),
        ];
        let fields: Vec<_> = FIELDS.into_iter().zip(values).collect();
        untyped("payload", &fields)
    }
}

/// `ct original KEY`.
pub(super) fn load_original(key: u32, register: u32) -> Step {
    /// `IP_CT_DIR_ORIGINAL`.
    const ORIGINAL: u8 = 0;
    load_directed(key, ORIGINAL, register)
}

/// `ct reply KEY`.
pub(super) fn load_reply(key: u32, register: u32) -> Step {
    /// `IP_CT_DIR_REPLY`.
    const REPLY: u8 = 1;
    load_directed(key, REPLY, register)
}

fn load_directed(key: u32, direction: u8, register: u32) -> Step {
    /// `NFTA_CT_DREG`, `NFTA_CT_KEY`, `NFTA_CT_DIRECTION`.
    const FIELDS: [u16; 3] = [1, 2, 3];
    let fields = [
        attribute(FIELDS[0], &register.to_be_bytes()),
        attribute(FIELDS[1], &key.to_be_bytes()),
        attribute(FIELDS[2], &[direction]),
    ];
    Step::new("ct", fields.concat())
}
