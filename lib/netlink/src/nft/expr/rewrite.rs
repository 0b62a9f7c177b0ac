//! Expressions that rewrite packets. Recent kernels reject them in user namespaces
//! (`nft_payload_set_init`, net/netfilter/nft_payload.c).

use base::IpFamily;
use netlink_packet_netfilter::nftables::{MetaKey, Register};

use super::{
    Expr, NFT_CT_DST_IP, NFT_CT_DST_IP6, NFT_CT_PROTO_DST, NFTA_CT_DIRECTION, ORIGINAL_DIRECTION,
    Step, TCP, attribute, compare, encode_step, load_constant, load_meta,
};
use crate::netfilter::{
    IP_CT_DIR_REPLY, NFT_PAYLOAD_NETWORK_HEADER, NFT_PAYLOAD_TRANSPORT_HEADER, NFT_REG_1,
    NFTA_CT_DREG, NFTA_CT_KEY, NFTA_PAYLOAD_BASE, NFTA_PAYLOAD_LEN, NFTA_PAYLOAD_OFFSET,
};

/// A field of a header, and the checksums that cover it.
pub(super) struct HeaderField {
    /// The header, such as [`NETWORK_HEADER`].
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
    header: NFT_PAYLOAD_NETWORK_HEADER,
    offset: 16,
    length: 4,
    checksum: Some(10),
};
pub(super) const IPV6_SOURCE: HeaderField = HeaderField {
    offset: 8,
    ..IPV6_DESTINATION
};
const IPV6_DESTINATION: HeaderField = HeaderField {
    header: NFT_PAYLOAD_NETWORK_HEADER,
    offset: 24,
    length: 16,
    checksum: None,
};
pub(super) const UDP_SOURCE: HeaderField = HeaderField {
    offset: 0,
    ..UDP_DESTINATION
};
pub(super) const UDP_DESTINATION: HeaderField = HeaderField {
    header: NFT_PAYLOAD_TRANSPORT_HEADER,
    offset: 2,
    length: 2,
    checksum: Some(6),
};
const TCP_DESTINATION: HeaderField = HeaderField {
    checksum: Some(16),
    ..UDP_DESTINATION
};

impl Expr {
    /// `udp dport set PORT`. The packets must have a UDP checksum, which Linux's VXLAN devices add
    /// by default.
    pub fn set_udp_destination_port(port: u16) -> Self {
        UDP_DESTINATION.set(&port.to_be_bytes())
    }

    /// `ip daddr set ct original ip daddr tcp dport set ct original proto-dst`, as one expression
    /// for IPv4 and one for IPv6. Undoes the destination NAT of a TCP packet in the original
    /// direction, so that the reset from a following `reject` comes from the address that the
    /// client connected to.
    pub fn restore_tcp_destination() -> [Self; 2] {
        let restore = |family: IpFamily| {
            let original_address = family.choose(NFT_CT_DST_IP, NFT_CT_DST_IP6);
            let address = family.choose(IPV4_DESTINATION, IPV6_DESTINATION);
            Self::of_family(family).then(Self(vec![
                load_meta(MetaKey::L4Proto),
                compare(vec![TCP]),
                load_original(original_address, NFT_REG_1),
                address.store(),
                load_original(NFT_CT_PROTO_DST, NFT_REG_1),
                TCP_DESTINATION.store(),
            ]))
        };
        [restore(IpFamily::Ipv4), restore(IpFamily::Ipv6)]
    }
}

impl HeaderField {
    /// Writes a constant to the field.
    pub fn set(&self, value: &[u8]) -> Expr {
        Expr(vec![
            load_constant(Register::Reg1, value.to_vec()),
            self.store(),
        ])
    }

    /// Writes the loaded value to the field, and corrects the checksums.
    pub fn store(&self) -> Step {
        const NFTA_PAYLOAD_SREG: u16 = 5;
        const NFTA_PAYLOAD_CSUM_TYPE: u16 = 6;
        const NFTA_PAYLOAD_CSUM_OFFSET: u16 = 7;
        const NFTA_PAYLOAD_CSUM_FLAGS: u16 = 8;
        const NFT_PAYLOAD_CSUM_NONE: u32 = 0;
        const NFT_PAYLOAD_CSUM_INET: u32 = 1;
        const NFT_PAYLOAD_L4CSUM_PSEUDOHDR: u32 = 1;
        let checksum_type = match self.checksum {
            Some(_) => NFT_PAYLOAD_CSUM_INET,
            None => NFT_PAYLOAD_CSUM_NONE,
        };
        // The checksum of the transport header also covers the addresses in the network header.
        let checksum_flags = if self.header == NFT_PAYLOAD_NETWORK_HEADER {
            NFT_PAYLOAD_L4CSUM_PSEUDOHDR
        } else {
            0
        };
        let fields = [
            (NFTA_PAYLOAD_BASE, self.header),
            (NFTA_PAYLOAD_OFFSET, self.offset),
            (NFTA_PAYLOAD_LEN, self.length),
            (NFTA_PAYLOAD_SREG, NFT_REG_1),
            (NFTA_PAYLOAD_CSUM_TYPE, checksum_type),
            (NFTA_PAYLOAD_CSUM_OFFSET, self.checksum.unwrap_or(0)),
            (NFTA_PAYLOAD_CSUM_FLAGS, checksum_flags),
        ];
        encode_step("payload", &fields)
    }
}

/// Loads `ct original KEY` into a register. `key` is one of `NFT_CT_…`.
pub(super) fn load_original(key: u32, register: u32) -> Step {
    load_directed(key, ORIGINAL_DIRECTION, register)
}

/// Loads `ct reply KEY` into a register. `key` is one of `NFT_CT_…`.
pub(super) fn load_reply(key: u32, register: u32) -> Step {
    load_directed(key, IP_CT_DIR_REPLY, register)
}

/// Loads a property of one direction of the packet's connection into a register.
fn load_directed(key: u32, direction: u8, register: u32) -> Step {
    let fields = [
        attribute(NFTA_CT_DREG, &register.to_be_bytes()),
        attribute(NFTA_CT_KEY, &key.to_be_bytes()),
        attribute(NFTA_CT_DIRECTION, &[direction]),
    ];
    Step::new("ct", fields.concat())
}
