//! Whether a node runs WireGuard, and the ports that depend on that.
//!
//! With `encryption = "auto"`, this is a fact of the running daemon, not a setting: the daemon
//! starts WireGuard when [`Trust::tunnel_need`] finds a cause. It records that in the file
//! [`WIREGUARD_IN_USE`], the *tunnel marker*, for the next daemon and for the commands.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::config::{Config, Encryption, MembershipKind, RELAYED_PORT_OFFSET};
use crate::state_files::WIREGUARD_IN_USE;
use crate::trust::Trust;

/// Which traffic WireGuard carries on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum EncryptionMode {
    /// None: `encryption` is `"auto"`, and WireGuard is not in use.
    Off,
    /// Only traffic that needs encryption: `encryption` is `"auto"`.
    Preferred,
    /// All: `encryption` is `"required"`.
    Required,
}

impl EncryptionMode {
    /// The mode of a node with this configuration. With `"required"`, a node has tunnels whatever
    /// `wants_tunnels` says.
    pub fn new(config: &Config, wants_tunnels: bool) -> Self {
        match config.encryption {
            Encryption::Required => Self::Required,
            Encryption::Auto if wants_tunnels => Self::Preferred,
            Encryption::Auto => Self::Off,
        }
    }

    /// The mode in which a daemon starts on this host if its kernel has WireGuard. It knows no peer
    /// yet, so it goes by the tunnel marker and by its own `trust`.
    pub fn at_start(config: &Config, trust: &Trust) -> Self {
        let wants_tunnels = if WIREGUARD_IN_USE.path(&config.state_dir).exists() {
            // Keep tunnels that are already in use, even if multicast was enabled afterwards.
            config.tunnel_obstacle(true).is_none()
        } else {
            trust.tunnel_need([]).is_some() && config.tunnel_obstacle(false).is_none()
        };
        Self::new(config, wants_tunnels)
    }

    /// The mode of this host's daemon, according to the tunnel marker and the settings.
    pub fn stored(config: &Config) -> Self {
        Self::at_start(config, &Trust::of_settings(config))
    }

    /// Whether the node has WireGuard devices.
    pub fn has_tunnels(self) -> bool {
        self != Self::Off
    }

    /// The UDP port of WireGuard on the underlay; `None` without tunnels.
    pub fn tunnel_port(self, config: &Config) -> Option<u16> {
        self.has_tunnels().then_some(config.wireguard_port)
    }

    /// The UDP port of the WireGuard device for relayed packets, if the node is set up for relays
    /// whether or not it knows a hidden node.
    pub fn relayed_port(self, config: &Config) -> Option<u16> {
        self.possible_relayed_port(config)
            .filter(|_| config.supports_relays())
    }

    /// The same port, if the node is set up for relays while it knows a hidden node.
    pub fn possible_relayed_port(self, config: &Config) -> Option<u16> {
        let is_possible = self.has_tunnels() && config.allows_relays();
        is_possible.then(|| config.wireguard_port + RELAYED_PORT_OFFSET)
    }

    /// The UDP ports that a NAT router with the address `public` must forward to the node.
    pub fn public_ports(self, config: &Config, public: IpAddr) -> Vec<u16> {
        let may_be_plain = Trust::new(config, &[public], &[]).is_trusting();
        let mut ports = vec![config.gossip_port];
        if self.has_tunnels() || !may_be_plain {
            ports.push(config.wireguard_port);
        }
        if may_be_plain {
            ports.push(config.vxlan_port);
        }
        ports
    }

    /// The UDP ports that the guard `overlay_ports` protects, with their keys.
    pub fn guarded_ports(self, config: &Config) -> Vec<(&'static str, u16)> {
        let mut ports = vec![
            ("vxlan_port", config.vxlan_port),
            ("probe_port", config.probe_port),
        ];
        if config.membership == MembershipKind::Gossip {
            ports.push(("gossip_port", config.gossip_port));
        }
        if self.has_tunnels() {
            ports.push(("wireguard_port", config.wireguard_port));
        }
        ports
    }
}

#[cfg(test)]
mod tests {
    use super::EncryptionMode::{Off, Preferred};
    use super::*;

    #[test]
    fn marker_keeps_tunnels_that_multicast_would_not_let_start() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = Config {
            state_dir: directory.path().into(),
            ..Config::default()
        };
        let exposed = Trust::new(&config, &["192.0.2.1".parse().unwrap()], &[]);
        assert_eq!(EncryptionMode::stored(&config), Off);
        assert_eq!(EncryptionMode::at_start(&config, &exposed), Preferred);
        config.multicast = true;
        assert_eq!(EncryptionMode::at_start(&config, &exposed), Off);

        std::fs::write(WIREGUARD_IN_USE.path(&config.state_dir), "").unwrap();
        assert_eq!(EncryptionMode::stored(&config), Preferred);
        config.wireguard_port = config.vxlan_port;
        assert_eq!(EncryptionMode::stored(&config), Off);
    }

    #[test]
    fn router_forwards_only_the_ports_in_use() {
        let config = &Config::default();
        let [private, public] = ["10.0.0.1", "192.0.2.1"].map(|ip| ip.parse().unwrap());
        assert_eq!(Off.public_ports(config, private), [7946, 8472]);
        assert_eq!(Off.public_ports(config, public), [7946, 7950]);
        assert_eq!(Preferred.public_ports(config, private), [7946, 7950, 8472]);
    }
}
