//! Expressions for a packet's mark, interfaces and conntrack state, and jumps to other chains.

use ipnetwork::IpNetwork;
use netlink_packet_netfilter::nftables::{
    Expressions, Meta, MetaKey, Register, Verdict, VerdictAttribute,
};

use super::{
    AddressField, Expr, Key, Op, Step, compare, compare_with, encode_step, is_in_set,
    load_destination_port, load_meta, load_source_port, load_verdict, mask, mask_and_xor, set_bits,
};
use crate::netfilter::{
    CT_STATE_ESTABLISHED, IPS_ASSURED, IPS_CONFIRMED, IPS_DST_NAT, IPS_SRC_NAT,
    NF_CT_STATE_UNTRACKED_BIT, NFT_CT_MARK, NFT_CT_STATE, NFT_CT_STATUS, NFT_REG_1, NFTA_CT_DREG,
    NFTA_CT_KEY, NFTA_CT_SREG,
};

impl Expr {
    /// `ip saddr NETWORK`, or `!= NETWORK`.
    pub fn source(network: IpNetwork, op: Op) -> Self {
        Self::within(AddressField::Source, network, op)
    }

    /// `ip daddr NETWORK`, or `!= NETWORK`.
    pub fn destination(network: IpNetwork, op: Op) -> Self {
        Self::within(AddressField::Destination, network, op)
    }

    /// `iifname NAME`, or `!= NAME`.
    pub fn input_interface(name: &str, op: Op) -> Self {
        Self(vec![
            load_meta(MetaKey::Iifname),
            compare_with(Key::interface(name).0, op),
        ])
    }

    /// `iif INDEX`, which is cheaper than comparing the name.
    pub fn input_interface_index(index: u32) -> Self {
        Self(vec![
            load_meta(MetaKey::Iif),
            compare(index.to_ne_bytes().to_vec()),
        ])
    }

    /// `iifname "PREFIX*"`, or `!= "PREFIX*"`. The kernel compares only as many bytes as the value
    /// has, whereas `Key::interface` pads a whole name with zeros.
    pub fn input_interface_prefix(prefix: &str, op: Op) -> Self {
        let prefix = prefix.as_bytes().to_vec();
        Self(vec![load_meta(MetaKey::Iifname), compare_with(prefix, op)])
    }

    /// `oifname NAME`, or `!= NAME`.
    pub fn output_interface(name: &str, op: Op) -> Self {
        Self(vec![
            load_meta(MetaKey::Oifname),
            compare_with(Key::interface(name).0, op),
        ])
    }

    /// `oifname "PREFIX*"`, or `!= "PREFIX*"`.
    pub fn output_interface_prefix(prefix: &str, op: Op) -> Self {
        let prefix = prefix.as_bytes().to_vec();
        Self(vec![load_meta(MetaKey::Oifname), compare_with(prefix, op)])
    }

    /// Matches every packet, and makes `nft` list the rest of the rule as a comment.
    ///
    /// Use it before statements that `nft` can list but not load. Otherwise `nft` would reject a
    /// saved ruleset entirely, and the host would boot without its firewall. It works because `nft`
    /// prints interface names unescaped, and no real interface has a space in its name.
    pub fn rest_is_not_saved() -> Self {
        Self::output_interface("not saved\" #", Op::NotEqual)
    }

    /// `iifname @SET`.
    pub fn input_interface_in_set(set: &str) -> Self {
        Self(vec![load_meta(MetaKey::Iifname), is_in_set(set)])
    }

    /// `th sport PORT`, or `!= PORT`.
    pub fn source_port(port: u16, op: Op) -> Self {
        Self(vec![
            load_source_port(),
            compare_with(port.to_be_bytes().to_vec(), op),
        ])
    }

    /// `th dport PORT`.
    pub fn destination_port(port: u16) -> Self {
        Self(vec![
            load_destination_port(),
            compare(port.to_be_bytes().to_vec()),
        ])
    }

    /// `meta mark VALUE`, or `!= VALUE`.
    pub fn mark(value: u32, op: Op) -> Self {
        Self(vec![
            load_meta(MetaKey::Mark),
            compare_with(value.to_ne_bytes().to_vec(), op),
        ])
    }

    /// `meta mark & BITS == BITS`.
    pub fn mark_has_bits(bits: u32) -> Self {
        Self::mark_bits_equal(bits, bits)
    }

    /// `meta mark & BITS == VALUE`.
    pub fn mark_bits_equal(bits: u32, value: u32) -> Self {
        Self(vec![
            load_meta(MetaKey::Mark),
            mask(bits.to_ne_bytes().to_vec()),
            compare(value.to_ne_bytes().to_vec()),
        ])
    }

    /// `meta mark & BITS != 0`.
    pub fn mark_has_any(bits: u32) -> Self {
        Self(vec![
            load_meta(MetaKey::Mark),
            mask(bits.to_ne_bytes().to_vec()),
            compare_with(vec![0; 4], Op::NotEqual),
        ])
    }

    /// `meta mark set meta mark | BITS`.
    pub fn set_mark_bits(bits: u32) -> Self {
        Self::replace_mark_bits(bits, bits)
    }

    /// `meta mark set meta mark & ~BITS | VALUE`.
    pub fn replace_mark_bits(bits: u32, value: u32) -> Self {
        Self(vec![
            load_meta(MetaKey::Mark),
            mask_and_xor((!bits).to_ne_bytes().into(), value.to_ne_bytes().into()),
            Expressions::Meta(vec![
                Meta::Key(MetaKey::Mark),
                Meta::SourceRegister(Register::Reg1),
            ])
            .into(),
        ])
    }

    /// `ct mark set ct mark | BITS`.
    pub fn set_ct_mark_bits(bits: u32) -> Self {
        Self(vec![
            load_ct(NFT_CT_MARK),
            set_bits(&bits.to_ne_bytes()),
            store_ct(NFT_CT_MARK),
        ])
    }

    pub fn ct_state_established_related() -> Self {
        /// `NF_CT_STATE_BIT(IP_CT_ESTABLISHED)` and `(IP_CT_RELATED)`.
        const KNOWN: u32 = 0b110;
        Self::ct_has_any(NFT_CT_STATE, KNOWN)
    }

    pub fn ct_state_established() -> Self {
        Self::ct_has_any(NFT_CT_STATE, CT_STATE_ESTABLISHED)
    }

    pub fn ct_state_invalid() -> Self {
        /// `NF_CT_STATE_INVALID_BIT`.
        const INVALID: u32 = 1;
        Self::ct_has_any(NFT_CT_STATE, INVALID)
    }

    pub fn ct_state_untracked() -> Self {
        Self::ct_has_any(NFT_CT_STATE, NF_CT_STATE_UNTRACKED_BIT)
    }

    pub fn ct_state_related() -> Self {
        /// `NF_CT_STATE_BIT(IP_CT_RELATED)`.
        const RELATED: u32 = 0b100;
        Self::ct_has_any(NFT_CT_STATE, RELATED)
    }

    /// `ct status confirmed`: an earlier packet of the connection has passed all hooks.
    pub fn ct_status_confirmed() -> Self {
        Self::ct_has_any(NFT_CT_STATUS, IPS_CONFIRMED)
    }

    /// `ct status ! confirmed`: the first packet of a tracked connection.
    pub fn ct_status_unconfirmed() -> Self {
        Self::ct_has_none(NFT_CT_STATUS, IPS_CONFIRMED)
    }

    /// `ct status ! assured`: a connection whose handshake or first exchange is not complete.
    pub fn ct_status_unassured() -> Self {
        Self::ct_has_none(NFT_CT_STATUS, IPS_ASSURED)
    }

    pub fn ct_status_snat() -> Self {
        Self::ct_has_any(NFT_CT_STATUS, IPS_SRC_NAT)
    }

    pub fn ct_status_dnat() -> Self {
        Self::ct_has_any(NFT_CT_STATUS, IPS_DST_NAT)
    }

    /// `ct status ! dnat`.
    pub fn ct_status_without_dnat() -> Self {
        Self::ct_has_none(NFT_CT_STATUS, IPS_DST_NAT)
    }

    pub fn jump(chain: &str) -> Self {
        continue_in(Verdict::Jump, chain)
    }

    pub fn goto(chain: &str) -> Self {
        continue_in(Verdict::Goto, chain)
    }

    /// `ct KEY & BITS != 0`.
    fn ct_has_any(key: u32, bits: u32) -> Self {
        Self::compare_ct_bits_with_zero(key, bits, Op::NotEqual)
    }

    /// `ct KEY & BITS == 0`.
    fn ct_has_none(key: u32, bits: u32) -> Self {
        Self::compare_ct_bits_with_zero(key, bits, Op::Equal)
    }

    /// `ct KEY & BITS == 0`, or `!= 0`.
    fn compare_ct_bits_with_zero(key: u32, bits: u32, op: Op) -> Self {
        Self(vec![
            load_ct(key),
            mask(bits.to_ne_bytes().to_vec()),
            compare_with(vec![0; 4], op),
        ])
    }
}

/// Loads a property (`NFT_CT_…`) of the packet's connection.
fn load_ct(key: u32) -> Step {
    encode_step("ct", &[(NFTA_CT_DREG, NFT_REG_1), (NFTA_CT_KEY, key)])
}

/// Writes the loaded value to a property (`NFT_CT_…`) of the packet's connection.
fn store_ct(key: u32) -> Step {
    encode_step("ct", &[(NFTA_CT_SREG, NFT_REG_1), (NFTA_CT_KEY, key)])
}

/// The verdict `jump` or `goto`.
fn continue_in(verdict: Verdict, chain: &str) -> Expr {
    load_verdict(vec![
        VerdictAttribute::Code(verdict),
        VerdictAttribute::Chain(chain.to_owned()),
    ])
}
