//! The nftables chains of other programs that drop or reject a packet.

use netlink::nft::{FilterHook, FirstPacket, Handle, RefusingChain};

/// Our own tables have this prefix.
const OWN_PREFIX: &str = "heddle";
/// `IPPROTO_TCP`.
pub const TCP: u8 = 6;
/// `IPPROTO_UDP`.
pub const UDP: u8 = 17;

/// The chains at a hook that refuse the packet; none if the ruleset cannot be read.
pub fn refusing_chains(
    nft: &mut Handle,
    hook: FilterHook,
    packet: &FirstPacket,
) -> Vec<RefusingChain> {
    let mut chains = nft.refusing_chains(hook, packet).unwrap_or_default();
    chains.retain(|chain| !chain.table.starts_with(OWN_PREFIX));
    chains
}
