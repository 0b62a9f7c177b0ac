//! Expressions that the `iptables` program can display, for rules in its tables.

use base::{IpFamily, Protocol};
use ipnetwork::IpNetwork;
use netlink_packet_core::{DefaultNla, NLA_F_NESTED};
use netlink_packet_netfilter::nftables::MetaKey;

use super::{Expr, Field, Op, Step, attribute, bytes, compare, load_meta};
use crate::nft::message;
use crate::nft::rule::{DNAT, RELATED_ESTABLISHED, STATE_MASK};
use crate::request::emit;

impl Expr {
    /// `-s NETWORK`, in a table of the network's family.
    pub fn iptables_source(network: impl Into<IpNetwork>) -> Self {
        Self::iptables_address(Field::Source, network.into())
    }

    /// `-d NETWORK`, in a table of the network's family.
    pub fn iptables_destination(network: impl Into<IpNetwork>) -> Self {
        Self::iptables_address(Field::Destination, network.into())
    }

    /// `-m conntrack --ctstate RELATED,ESTABLISHED`.
    pub fn iptables_ctstate_related_established() -> Self {
        Self::iptables_ctstate(RELATED_ESTABLISHED)
    }

    /// `-m conntrack --ctstate DNAT`.
    pub fn iptables_ctstate_dnat() -> Self {
        Self::iptables_ctstate(DNAT)
    }

    /// `struct xt_conntrack_mtinfo3` in include/uapi/linux/netfilter/xt_conntrack.h, through `nft_compat`.
    fn iptables_ctstate(states: u16) -> Self {
        /// Length of the structure, a multiple of eight bytes, and offsets of its fields.
        const LENGTH: usize = 168;
        const MATCH_FLAGS: usize = 146;
        /// `XT_CONNTRACK_STATE`.
        const BY_STATE: u16 = 1;
        const REVISION: u32 = 3;
        let mut info = vec![0; LENGTH];
        info[MATCH_FLAGS..MATCH_FLAGS + 2].copy_from_slice(&BY_STATE.to_ne_bytes());
        info[STATE_MASK..STATE_MASK + 2].copy_from_slice(&states.to_ne_bytes());
        Self::extension("match", c"conntrack", REVISION, info)
    }

    /// `-m connmark --mark BITS/BITS`.
    pub fn iptables_connmark(bits: u32) -> Self {
        // `struct xt_connmark_mtinfo1`: the mark, the mask, and the inversion, padded to a multiple of eight bytes.
        Self::extension(
            "match",
            c"connmark",
            1,
            [bits, bits, 0, 0].map(u32::to_ne_bytes).concat(),
        )
    }

    /// `-p tcp -m tcp --dport PORT`.
    pub fn iptables_tcp_port(port: u16) -> Self {
        let protocol = Self(vec![
            load_meta(MetaKey::L4Proto),
            compare(vec![Protocol::Tcp.number()]),
        ]);
        // `struct xt_tcp`: the ranges of source and destination ports, then options and flags, padded to a multiple of eight bytes.
        let info = [0, u16::MAX, port, port, 0, 0, 0, 0].map(u16::to_ne_bytes);
        protocol.then(Self::extension("match", c"tcp", 0, info.concat()))
    }

    /// The attribute of a rule with [`Self::iptables_tcp_port`]. The kernel accepts that match only in a rule that declares its protocol.
    pub(in crate::nft) fn iptables_protocol(&self) -> Option<DefaultNla> {
        /// `NFTA_RULE_COMPAT`, and in it `NFTA_RULE_COMPAT_PROTO` and `NFTA_RULE_COMPAT_FLAGS`.
        const COMPATIBILITY: u16 = 5;
        const PROTOCOL: u16 = 1;
        const FLAGS: u16 = 2;
        /// `NFTA_LIST_ELEM`, in it `NFTA_EXPR_DATA`, and in that `NFTA_MATCH_NAME`.
        const NAME: [u16; 3] = [1, 2, 1];
        let is_tcp_match = |step: &Step| {
            step.name() == b"match"
                && NAME.into_iter().fold(&step.0[..], message::attribute) == b"tcp\0"
        };
        self.0.iter().any(is_tcp_match).then(|| {
            let protocol = u32::from(Protocol::Tcp.number());
            let fields = [
                attribute(PROTOCOL, &protocol.to_be_bytes()),
                attribute(FLAGS, &[0; 4]),
            ];
            DefaultNla::new(COMPATIBILITY | NLA_F_NESTED, fields.concat())
        })
    }

    /// `-j NFQUEUE --queue-num NUMBER --queue-bypass`, for kernels without [`Expr::queue`].
    pub fn iptables_queue(number: u16) -> Self {
        // `struct xt_NFQ_info_v3`: the first queue, the number of queues and the flags, padded to eight bytes.
        Self::extension(
            "target",
            c"NFQUEUE",
            3,
            [number, 1, 1, 0].map(u16::to_ne_bytes).concat(),
        )
    }

    fn extension(kind: &str, name: &std::ffi::CStr, revision: u32, info: Vec<u8>) -> Self {
        // NFTA_MATCH_NAME, NFTA_MATCH_REV, NFTA_MATCH_INFO, or the same of a target.
        let mut data = emit(&DefaultNla::new(1, name.to_bytes_with_nul().to_vec()));
        data.extend(emit(&DefaultNla::new(2, revision.to_be_bytes().to_vec())));
        data.extend(emit(&DefaultNla::new(3, info)));
        Self(vec![Step::new(kind, data)])
    }

    fn iptables_address(field: Field, network: IpNetwork) -> Self {
        let address = network.ip();
        if network != IpNetwork::from(address) {
            return Self::masked(field, network, Op::Equal);
        }
        Self(vec![
            field.load(IpFamily::of(address)),
            compare(bytes(address)),
        ])
    }
}
