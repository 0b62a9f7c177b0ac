//! Expressions that the `iptables` program can display, for rules in its tables.
//!
//! iptables-nft stores its rules in nftables, but can't list a table that contains expressions it
//! wouldn't write itself. Each function's documentation shows the equivalent `iptables` options.

use std::ffi::CStr;

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_core::{DefaultNla, NLA_F_NESTED};
use netlink_packet_netfilter::nftables::MetaKey;

use super::{AddressField, Expr, Op, Step, TCP, attribute, compare, load_meta, octets};
use crate::attributes::{encode_attribute, find_nested};
use crate::netfilter::{
    NFTA_EXPR_DATA, NFTA_LIST_ELEM, NFTA_MATCH_INFO, NFTA_MATCH_NAME, NFTA_MATCH_REV,
    XT_CONNTRACK_STATE,
};

/// The bits for RELATED and ESTABLISHED in the `state_mask` of `struct xt_conntrack_mtinfo3`.
const RELATED_ESTABLISHED: u16 = (1 << 1) | (1 << 2);
const DNAT: u16 = 1 << 7;

impl Expr {
    /// `-s NETWORK`, in a table of the network's family.
    pub fn iptables_source(network: impl Into<IpNetwork>) -> Self {
        Self::iptables_address(AddressField::Source, network.into())
    }

    /// `-d NETWORK`, in a table of the network's family.
    pub fn iptables_destination(network: impl Into<IpNetwork>) -> Self {
        Self::iptables_address(AddressField::Destination, network.into())
    }

    /// `-m conntrack --ctstate RELATED,ESTABLISHED`.
    pub fn iptables_ctstate_related_established() -> Self {
        Self::iptables_ctstate(RELATED_ESTABLISHED)
    }

    /// `-m conntrack --ctstate DNAT`.
    pub fn iptables_ctstate_dnat() -> Self {
        Self::iptables_ctstate(DNAT)
    }

    /// `-m conntrack --ctstate STATES`, as `struct xt_conntrack_mtinfo3`
    /// (include/uapi/linux/netfilter/xt_conntrack.h).
    fn iptables_ctstate(states: u16) -> Self {
        /// Length of the structure, a multiple of eight bytes, and offsets of its fields.
        const LENGTH: usize = 168;
        const MATCH_FLAGS: usize = 146;
        const STATE_MASK: usize = 150;
        const REVISION: u32 = 3;
        let mut info = vec![0; LENGTH];
        info[MATCH_FLAGS..MATCH_FLAGS + 2].copy_from_slice(&XT_CONNTRACK_STATE.to_ne_bytes());
        info[STATE_MASK..STATE_MASK + 2].copy_from_slice(&states.to_ne_bytes());
        Self::extension("match", c"conntrack", REVISION, info)
    }

    /// `-m connmark --mark BITS/BITS`.
    pub fn iptables_connmark(bits: u32) -> Self {
        const REVISION: u32 = 1;
        // `struct xt_connmark_mtinfo1`: the mark, the mask, and the inversion, padded to a multiple
        // of eight bytes.
        let info = [bits, bits, 0, 0].map(u32::to_ne_bytes);
        Self::extension("match", c"connmark", REVISION, info.concat())
    }

    /// `-p tcp -m tcp --dport PORT`.
    pub fn iptables_tcp_port(port: u16) -> Self {
        const REVISION: u32 = 0;
        let protocol = Self(vec![load_meta(MetaKey::L4Proto), compare(vec![TCP])]);
        // `struct xt_tcp`: the ranges of source and destination ports, then options and flags,
        // padded to a multiple of eight bytes.
        let info = [0, u16::MAX, port, port, 0, 0, 0, 0].map(u16::to_ne_bytes);
        protocol.then(Self::extension("match", c"tcp", REVISION, info.concat()))
    }

    /// The attribute that declares a rule's protocol as TCP; `None` unless the rule uses
    /// [`Self::iptables_tcp_port`]. The kernel rejects that match without this attribute.
    pub(in crate::nft) fn iptables_protocol(&self) -> Option<DefaultNla> {
        const NFTA_RULE_COMPAT: u16 = 5;
        const NFTA_RULE_COMPAT_PROTO: u16 = 1;
        const NFTA_RULE_COMPAT_FLAGS: u16 = 2;
        let is_tcp_match = |step: &Step| {
            step.name() == b"match"
                && find_nested(&step.0, &[NFTA_LIST_ELEM, NFTA_EXPR_DATA, NFTA_MATCH_NAME])
                    == b"tcp\0"
        };
        if !self.0.iter().any(is_tcp_match) {
            return None;
        }
        let fields = [
            attribute(NFTA_RULE_COMPAT_PROTO, &u32::from(TCP).to_be_bytes()),
            attribute(NFTA_RULE_COMPAT_FLAGS, &0_u32.to_be_bytes()),
        ];
        Some(DefaultNla::new(
            NFTA_RULE_COMPAT | NLA_F_NESTED,
            fields.concat(),
        ))
    }

    /// `-j NFQUEUE --queue-num NUMBER --queue-bypass`, for kernels without [`Expr::queue`].
    pub fn iptables_queue(number: u16) -> Self {
        const REVISION: u32 = 3;
        const QUEUE_COUNT: u16 = 1;
        const NFQ_FLAG_BYPASS: u16 = 1;
        // `struct xt_NFQ_info_v3`, padded to eight bytes.
        let info = [number, QUEUE_COUNT, NFQ_FLAG_BYPASS, 0].map(u16::to_ne_bytes);
        Self::extension("target", c"NFQUEUE", REVISION, info.concat())
    }

    /// An iptables extension, run by the `nft_compat` module. `kind` is `match` or `target`,
    /// and `info` is the C structure with the options of this `revision`.
    fn extension(kind: &str, name: &CStr, revision: u32, info: Vec<u8>) -> Self {
        let mut data = encode_attribute(NFTA_MATCH_NAME, name.to_bytes_with_nul().to_vec());
        data.extend(encode_attribute(
            NFTA_MATCH_REV,
            revision.to_be_bytes().to_vec(),
        ));
        data.extend(encode_attribute(NFTA_MATCH_INFO, info));
        Self(vec![Step::new(kind, data)])
    }

    /// Compares an address with `network` as `iptables` does: a single address needs no mask.
    fn iptables_address(field: AddressField, network: IpNetwork) -> Self {
        let address = network.ip();
        let is_single_address = network == IpNetwork::from(address);
        if !is_single_address {
            return Self::masked(field, network, Op::Equal);
        }
        Self(vec![
            field.load(IpFamily::of(address)),
            compare(octets(address)),
        ])
    }
}
