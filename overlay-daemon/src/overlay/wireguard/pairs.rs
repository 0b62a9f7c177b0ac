//! Identifies the four WireGuard devices by their pair and their key.

use netlink::wireguard::PublicKey;
use node_api::TunnelKeys;
use node_api::names::TUNNELS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TunnelDevice {
    pub pair: Pair,
    pub key: KeySlot,
}

/// Which packets a pair of devices carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pair {
    /// Packets sent to a peer's underlay address. These devices hold the transit addresses.
    Direct,
    /// Packets sent to a peer's transit address, inside the direct tunnel to a relay.
    Relayed,
}

/// One of a node's two keys. They differ only during a key rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySlot {
    First,
    Second,
}

impl TunnelDevice {
    /// In the order of [`TUNNELS`].
    pub const ALL: [Self; TUNNELS.len()] = [
        Pair::Direct.device(KeySlot::First),
        Pair::Direct.device(KeySlot::Second),
        Pair::Relayed.device(KeySlot::First),
        Pair::Relayed.device(KeySlot::Second),
    ];
    /// The only device used for NAT hole punching.
    pub const FIRST_DIRECT: Self = Pair::Direct.device(KeySlot::First);

    /// The device's index in [`Self::ALL`] and in all per-device arrays.
    pub fn position(self) -> usize {
        let first_of_pair = match self.pair {
            Pair::Direct => 0,
            Pair::Relayed => 2,
        };
        first_of_pair + self.key.position()
    }

    pub fn name(self) -> &'static str {
        TUNNELS[self.position()]
    }

    /// Selects this device's key from a node's `keys`.
    pub fn public_key(self, keys: &TunnelKeys) -> PublicKey {
        keys.keys[self.key.position()]
    }
}

impl Pair {
    pub const fn device(self, key: KeySlot) -> TunnelDevice {
        TunnelDevice { pair: self, key }
    }

    pub fn devices(self) -> [TunnelDevice; 2] {
        KeySlot::BOTH.map(|key| self.device(key))
    }
}

impl KeySlot {
    pub const BOTH: [Self; 2] = [Self::First, Self::Second];

    /// The position in the arrays of keys.
    pub const fn position(self) -> usize {
        match self {
            Self::First => 0,
            Self::Second => 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_listed_in_the_order_of_their_names() {
        assert_eq!(TunnelDevice::ALL.map(TunnelDevice::name), TUNNELS);
    }
}
