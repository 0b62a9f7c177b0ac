//! The `encryption` setting, and the other settings that demand or rule out WireGuard.

use serde::{Deserialize, Serialize};

use super::{Config, MembershipKind, PublicAddress};

/// Which traffic between nodes is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Encryption {
    /// All traffic, unless both nodes are in `trusted_networks`.
    Auto,
    /// All traffic.
    Required,
}

/// How much traffic a configuration encrypts, in ascending order. Nodes send this level to each
/// other in place of the value of `encryption`, because every supported release understands these
/// names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EncryptionLevel {
    /// `encryption` is `"auto"`, and some networks are trusted.
    Off,
    /// `encryption` is `"auto"`, and no network is trusted.
    Preferred,
    Required,
}

impl EncryptionLevel {
    pub fn word(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Preferred => "preferred",
            Self::Required => "required",
        }
    }

    /// Reads the level from the `encryption` key of a table of settings.
    pub fn in_settings(settings: &toml::Table) -> Option<Self> {
        settings.get("encryption")?.clone().try_into().ok()
    }
}

/// A setting that makes a node encrypt the traffic to all peers, whatever their addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExposingSetting {
    #[error(r#""encryption" is "required""#)]
    Required,
    #[error("this node is behind NAT")]
    Hidden,
    #[error(r#""trusted_networks" is empty"#)]
    NoTrustedNetworks,
}

/// A setting that keeps a node from starting WireGuard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TunnelObstacle {
    #[error(r#""membership" is "etcd", where nodes do not publish WireGuard keys"#)]
    Etcd,
    #[error(r#""wireguard_port" is {0}, which "{1}" uses too"#)]
    Port(u16, &'static str),
    #[error(r#""multicast" is true, and multicast cannot be encrypted"#)]
    Multicast,
    #[error(
        r#""load_balancer.egress" is true, and packets for an egress address cannot be encrypted"#
    )]
    Egress,
}

impl Config {
    pub fn encryption_level(&self) -> EncryptionLevel {
        match (self.encryption, self.trusted_networks.as_deref()) {
            (Encryption::Required, _) => EncryptionLevel::Required,
            (Encryption::Auto, Some([])) => EncryptionLevel::Preferred,
            (Encryption::Auto, _) => EncryptionLevel::Off,
        }
    }

    pub fn exposing_setting(&self) -> Option<ExposingSetting> {
        if self.encryption == Encryption::Required {
            Some(ExposingSetting::Required)
        } else if self.public_address == Some(PublicAddress::Hidden) {
            Some(ExposingSetting::Hidden)
        } else if self.trusted_networks.as_ref().is_some_and(Vec::is_empty) {
            Some(ExposingSetting::NoTrustedNetworks)
        } else {
            None
        }
    }

    /// The port that no other setting may use. With `"auto"`, a clash leaves the configuration
    /// valid, and is only a [`TunnelObstacle`].
    pub(super) fn required_tunnel_port(&self) -> Option<u16> {
        (self.encryption == Encryption::Required).then_some(self.wireguard_port)
    }

    /// The setting, if any, that keeps this node from starting WireGuard.
    ///
    /// Multicast and egress addresses only work between nodes whose traffic is unencrypted. A node
    /// that is not trusting (see `trust`) would encrypt all its traffic, so these two features
    /// are obstacles only if `is_trusting` is false.
    pub fn tunnel_obstacle(&self, is_trusting: bool) -> Option<TunnelObstacle> {
        let port = self.wireguard_port;
        let other_ports = [
            ("vxlan_port", self.vxlan_port),
            ("gossip_port", self.gossip_port),
            ("probe_port", self.probe_port),
        ];
        let names_port = self.names.then_some(("names_port", self.names_port));
        let mut other_ports = other_ports.into_iter().chain(names_port);
        if self.membership == MembershipKind::Etcd {
            Some(TunnelObstacle::Etcd)
        } else if let Some((key, _)) = other_ports.find(|(_, other)| *other == port) {
            Some(TunnelObstacle::Port(port, key))
        } else if is_trusting {
            None
        } else if self.multicast {
            Some(TunnelObstacle::Multicast)
        } else {
            self.has_egress().then_some(TunnelObstacle::Egress)
        }
    }
}
