//! Holds off creating the overlay on a Kubernetes node that another pod network may be serving,
//! until Heddle has pods there.
//!
//! Otherwise, after a reboot our VXLAN device could take the port and VNI before flannel or Cilium
//! does, and its address could be one that Calico has assigned. Our guards would also drop
//! flannel's packets from every node that doesn't run our daemon. All of this would persist after
//! an uninstall.

use netlink::Handle;
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::names::DEVICE;
use node_host::leases;
use tokio::sync::watch;

use super::changes::rival_device;
use crate::membership::Role;
use crate::overlay::plan::Desired;

/// Returns a problem if the overlay must not be created. That is the case if the [`Role`] says that
/// another network may serve this node, and no pod here has ever used Heddle. An overlay that
/// already exists is kept.
pub(super) fn problem(
    role: &watch::Receiver<Role>,
    route: &mut Handle,
    config: &Config,
) -> Option<Problem> {
    let plugin = role.borrow().yields_to.clone()?;
    if leases::directory(&config.network).exists() || !lacks_own_links(route, config) {
        return None;
    }
    let cause = format!("not created, because {plugin} may be this node's pod network");
    Some(Problem::new("overlay", cause))
}

/// Whether our nftables table must be absent, because another overlay has our VNI and port and
/// there are no pods to guard.
pub(super) fn yields_to_rival(route: &mut Handle, desired: &Desired, config: &Config) -> bool {
    config.membership == MembershipKind::Kubernetes
        && lacks_own_links(route, config)
        && rival_device(desired).is_some()
}

/// Whether both the VXLAN device and the bridge are missing. Returns false if a lookup fails.
fn lacks_own_links(route: &mut Handle, config: &Config) -> bool {
    [DEVICE, &config.bridge]
        .into_iter()
        .all(|name| matches!(route.link(name), Ok(None)))
}
