//! Leaves a Kubernetes node to the pod network that serves it, until Heddle has pods there.
//!
//! After a boot, our VXLAN device would take the port and VNI before flannel or Cilium can, and its
//! address can be one that Calico has assigned. The guards would drop flannel's packets from each
//! node without a daemon. All of that would outlast an uninstall.

use std::path::Path;

use netlink::Handle;
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::names::DEVICE;
use node_host::leases;
use node_host::pod_network::PodNetwork;
use tokio::sync::watch;

use super::changes::rival_device;
use crate::core::State;
use crate::overlay::plan::Desired;

/// The DaemonSet mounts the node's plugins here, whichever directory the node has.
const PLUGIN_DIRECTORY: &str = "/opt/cni/bin";
/// Each node has these plugins, so their presence says nothing about a network.
const STANDARD_PLUGINS: [&str; 2] = ["bridge", "ptp"];

pub(super) struct Standby {
    network: watch::Receiver<PodNetwork>,
}

impl Standby {
    pub fn new(state: &State) -> Self {
        Self {
            network: state.watch(),
        }
    }

    /// Why the overlay must not be created: another network is installed and comes first, and no
    /// pod of this node has ever used Heddle. An existing overlay stays.
    pub fn problem(&self, route: &mut Handle, config: &Config) -> Option<Problem> {
        let PodNetwork::Other { plugin, .. } = self.network.borrow().clone() else {
            return None;
        };
        let is_installed = !STANDARD_PLUGINS.contains(&plugin.as_str())
            && Path::new(PLUGIN_DIRECTORY).join(&plugin).exists();
        let is_unused = config.previous_devices.is_empty()
            && !leases::directory(&config.network).exists()
            && lacks_own_links(route, config);
        if !is_installed || !is_unused {
            return None;
        }
        let cause = format!("not created while {plugin} connects this node's pods");
        Some(Problem::new("overlay", cause))
    }
}

/// Whether the table must not exist, because another overlay has our VNI and port, and there are no
/// pods to guard.
pub(super) fn yields_to_rival(route: &mut Handle, desired: &Desired, config: &Config) -> bool {
    config.membership == MembershipKind::Kubernetes
        && lacks_own_links(route, config)
        && rival_device(desired).is_some()
}

/// Whether neither the VXLAN device nor the bridge exists; false if that is unknown.
fn lacks_own_links(route: &mut Handle, config: &Config) -> bool {
    [DEVICE, &config.bridge]
        .into_iter()
        .all(|name| matches!(route.link(name), Ok(None)))
}
