//! Leaves a Kubernetes node to the pod network that may serve it, until Heddle has pods there.
//!
//! After a boot, our VXLAN device would take the port and VNI before flannel or Cilium can, and its
//! address can be one that Calico has assigned. The guards would drop flannel's packets from each
//! node without a daemon. All of that would outlast an uninstall.

use netlink::Handle;
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::names::DEVICE;
use node_host::leases;
use tokio::sync::watch;

use super::changes::rival_device;
use crate::core::State;
use crate::membership::Role;
use crate::overlay::plan::Desired;

pub(super) struct Standby {
    role: watch::Receiver<Role>,
}

impl Standby {
    pub fn new(state: &State) -> Self {
        Self {
            role: state.watch(),
        }
    }

    /// Why the overlay must not be created: the [`Role`] yields to another network, and no pod of
    /// this node has ever used Heddle. An existing overlay stays.
    pub fn problem(&self, route: &mut Handle, config: &Config) -> Option<Problem> {
        let plugin = self.role.borrow().yields_to.clone()?;
        if leases::directory(&config.network).exists() || !lacks_own_links(route, config) {
            return None;
        }
        let cause = format!("not created, because {plugin} may be this node's pod network");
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
