//! Netfilter constants that several modules share, under the kernel's names.
//!
//! Values come from `libc` where it has them, and otherwise from the named headers in
//! include/uapi/linux/netfilter. Each constant has the type of the field that carries it. A
//! constant that only one module needs is defined in that module.

use nix::libc;

// Table families (netfilter.h).
pub const NFPROTO_UNSPEC: u8 = libc::NFPROTO_UNSPEC as u8;
pub const NFPROTO_INET: u8 = libc::NFPROTO_INET as u8;
pub const NFPROTO_IPV4: u8 = libc::NFPROTO_IPV4 as u8;
pub const NFPROTO_NETDEV: u8 = libc::NFPROTO_NETDEV as u8;
pub const NFPROTO_BRIDGE: u8 = libc::NFPROTO_BRIDGE as u8;
pub const NFPROTO_IPV6: u8 = libc::NFPROTO_IPV6 as u8;

// Verdicts (netfilter.h, nf_tables.h). The `NFT_` verdicts are negative numbers in C.
pub const NF_DROP: u32 = libc::NF_DROP as u32;
pub const NF_ACCEPT: u32 = libc::NF_ACCEPT as u32;
pub const NFT_CONTINUE: u32 = libc::NFT_CONTINUE as u32;
pub const NFT_BREAK: u32 = libc::NFT_BREAK as u32;
pub const NFT_JUMP: u32 = libc::NFT_JUMP as u32;
pub const NFT_GOTO: u32 = libc::NFT_GOTO as u32;
pub const NFT_RETURN: u32 = libc::NFT_RETURN as u32;

// Registers (nf_tables.h, like all `NFT_` and `NFTA_` constants).
pub const NFT_REG_1: u32 = libc::NFT_REG_1 as u32;
pub const NFT_REG32_00: u32 = libc::NFT_REG32_00 as u32;

// Lists, data and verdicts.
pub const NFTA_DATA_VALUE: u16 = 1;
pub const NFTA_DATA_VERDICT: u16 = 2;
pub const NFTA_LIST_ELEM: u16 = 1;
pub const NFTA_VERDICT_CODE: u16 = 1;
pub const NFTA_VERDICT_CHAIN: u16 = 2;

// Chains.
pub const NFTA_CHAIN_NAME: u16 = 3;
pub const NFTA_CHAIN_HOOK: u16 = 4;
pub const NFTA_CHAIN_POLICY: u16 = 5;
pub const NFTA_CHAIN_TYPE: u16 = 7;

// Rules and their expressions.
pub const NFTA_EXPR_NAME: u16 = 1;
pub const NFTA_EXPR_DATA: u16 = 2;
pub const NFTA_RULE_CHAIN: u16 = 2;
pub const NFTA_RULE_EXPRESSIONS: u16 = 4;
pub const NFTA_RULE_USERDATA: u16 = 7;

// Set elements.
pub const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
pub const NFTA_SET_ELEM_KEY: u16 = 1;
pub const NFTA_SET_ELEM_DATA: u16 = 2;
pub const NFTA_SET_ELEM_FLAGS: u16 = 3;
pub const NFTA_SET_ELEM_KEY_END: u16 = 10;

// The `bitwise` expression.
pub const NFTA_BITWISE_SREG: u16 = 1;
pub const NFTA_BITWISE_DREG: u16 = 2;
pub const NFTA_BITWISE_MASK: u16 = 4;
pub const NFTA_BITWISE_XOR: u16 = 5;

// The `cmp` expression.
pub const NFTA_CMP_DATA: u16 = 3;

// The `counter` expression.
pub const NFTA_COUNTER_PACKETS: u16 = 2;

// The `ct` expression.
pub const NFTA_CT_DREG: u16 = 1;
pub const NFTA_CT_KEY: u16 = 2;
pub const NFTA_CT_SREG: u16 = 4;
pub const NFT_CT_STATE: u32 = libc::NFT_CT_STATE as u32;
pub const NFT_CT_DIRECTION: u32 = libc::NFT_CT_DIRECTION as u32;
pub const NFT_CT_STATUS: u32 = libc::NFT_CT_STATUS as u32;
pub const NFT_CT_MARK: u32 = libc::NFT_CT_MARK as u32;

// The `fib` expression.
pub const NFTA_FIB_DREG: u16 = 1;
pub const NFTA_FIB_FLAGS: u16 = 3;
pub const NFTA_FIB_F_SADDR: u32 = 1 << 0;
pub const NFTA_FIB_F_IIF: u32 = 1 << 3;

// The `immediate` expression.
pub const NFTA_IMMEDIATE_DREG: u16 = 1;
pub const NFTA_IMMEDIATE_DATA: u16 = 2;

// The `lookup` expression.
pub const NFT_LOOKUP_F_INV: u32 = libc::NFT_LOOKUP_F_INV as u32;

// The `match` expression. The attributes of `target` have the same numbers (nf_tables_compat.h).
pub const NFTA_MATCH_NAME: u16 = 1;
pub const NFTA_MATCH_REV: u16 = 2;
pub const NFTA_MATCH_INFO: u16 = 3;

// The `meta` expression.
pub const NFTA_META_DREG: u16 = 1;
pub const NFTA_META_KEY: u16 = 2;
pub const NFT_META_IIFNAME: u32 = libc::NFT_META_IIFNAME as u32;
pub const NFT_META_L4PROTO: u32 = libc::NFT_META_L4PROTO as u32;

// The `nat` expression.
pub const NFTA_NAT_TYPE: u16 = 1;
pub const NFTA_NAT_REG_ADDR_MIN: u16 = 3;
pub const NFTA_NAT_REG_PROTO_MIN: u16 = 5;
pub const NF_NAT_RANGE_PROTO_RANDOM_FULLY: u32 = 1 << 4;
pub const NFT_NAT_DNAT: u32 = libc::NFT_NAT_DNAT as u32;

// The `numgen` expression.
pub const NFT_NG_RANDOM: u32 = libc::NFT_NG_RANDOM as u32;

// The `payload` expression.
pub const NFTA_PAYLOAD_DREG: u16 = 1;
pub const NFTA_PAYLOAD_BASE: u16 = 2;
pub const NFTA_PAYLOAD_OFFSET: u16 = 3;
pub const NFTA_PAYLOAD_LEN: u16 = 4;
pub const NFT_PAYLOAD_LL_HEADER: u32 = libc::NFT_PAYLOAD_LL_HEADER as u32;
pub const NFT_PAYLOAD_NETWORK_HEADER: u32 = libc::NFT_PAYLOAD_NETWORK_HEADER as u32;
pub const NFT_PAYLOAD_TRANSPORT_HEADER: u32 = libc::NFT_PAYLOAD_TRANSPORT_HEADER as u32;

// The `range` expression.
pub const NFTA_RANGE_SREG: u16 = 1;
pub const NFTA_RANGE_OP: u16 = 2;
pub const NFTA_RANGE_FROM_DATA: u16 = 3;
pub const NFTA_RANGE_TO_DATA: u16 = 4;
pub const NFT_RANGE_EQ: u32 = libc::NFT_RANGE_EQ as u32;

// The bits of `ct state` (nf_conntrack_common.h).
/// `NF_CT_STATE_BIT(IP_CT_ESTABLISHED)`.
pub const CT_STATE_ESTABLISHED: u32 = 1 << 1;
pub const NF_CT_STATE_UNTRACKED_BIT: u32 = 1 << 6;

// The bits of `ct status` (nf_conntrack_common.h).
/// Packets have been seen in both directions.
pub const IPS_SEEN_REPLY: u32 = 1 << 1;
pub const IPS_ASSURED: u32 = 1 << 2;
pub const IPS_CONFIRMED: u32 = 1 << 3;
pub const IPS_SRC_NAT: u32 = 1 << 4;
pub const IPS_DST_NAT: u32 = 1 << 5;
pub const IPS_SEQ_ADJUST: u32 = 1 << 6;

// The reply direction of a connection (nf_conntrack_tuple_common.h).
pub const IP_CT_DIR_REPLY: u8 = 1;

// The flag that makes iptables' `conntrack` match compare the state (xt_conntrack.h).
pub const XT_CONNTRACK_STATE: u16 = 1 << 0;
