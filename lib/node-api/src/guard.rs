//! The guards, which drop packets to protect the cluster. `docs/concepts/guards.md` describes them.

use serde::{Deserialize, Serialize};

/// A guard. Its name is a value of `disabled_guards`, and the reason for its drops in the status
/// and the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Guard {
    /// New connections from a pod that has reached `max_connections_per_pod`.
    ConnectionLimit,
    /// Datagrams from pods to the VXLAN, WireGuard, gossip and probe ports of nodes.
    OverlayPorts,
    /// VXLAN packets that do not come from a peer.
    VxlanSource,
    /// Uplink packets with a pod source address that fail the reverse-path check.
    UplinkSource,
    /// A flood of connections to the status port by unprivileged processes.
    StatusRate,
    /// Connections to pods from networks that `direct_access` does not list.
    DirectAccess,
    /// Packets that are addressed to a pod, but would leave the cluster by the default route.
    DefaultRoute,
    /// Packets of pods while the nftables tables that restrict them are missing.
    MissingRules,
}

impl Guard {
    /// The guards that are rules in the table `inet heddle`.
    pub const IN_TABLE: [Self; 7] = [
        Self::ConnectionLimit,
        Self::OverlayPorts,
        Self::VxlanSource,
        Self::UplinkSource,
        Self::StatusRate,
        Self::DirectAccess,
        Self::DefaultRoute,
    ];

    /// The name of the guard in `disabled_guards`, the status and the metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::ConnectionLimit => "connection_limit",
            Self::OverlayPorts => "overlay_ports",
            Self::VxlanSource => "vxlan_source",
            Self::UplinkSource => "uplink_source",
            Self::StatusRate => "status_rate",
            Self::DirectAccess => "direct_access",
            Self::DefaultRoute => "default_route",
            Self::MissingRules => "missing_rules",
        }
    }

    /// For a guard of [`Self::IN_TABLE`], the chain that counts, logs and drops the packets.
    pub fn chain(self) -> &'static str {
        match self {
            Self::ConnectionLimit => "drop-connection-limit",
            Self::OverlayPorts => "drop-overlay-ports",
            Self::VxlanSource => "drop-vxlan-source",
            Self::UplinkSource => "drop-uplink-source",
            Self::StatusRate => "drop-status-rate",
            Self::DirectAccess => "drop-direct-access",
            Self::DefaultRoute => "drop-default-route",
            Self::MissingRules => "drop-missing-rules",
        }
    }
}
