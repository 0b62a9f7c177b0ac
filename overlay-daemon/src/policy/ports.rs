//! Keeps local pods from bypassing netfilter by sending frames directly to each other.
//!
//! Pod routes point at the gateway, but a pod with NET_ADMIN can change them. So the bridge must
//! either isolate the pods' ports or pass their frames to netfilter (`br_netfilter`, which
//! kube-proxy requires on some nodes). It must not do both, because with `br_netfilter` it forwards
//! Service packets between ports if the backend is on the same node
//! (`br_nf_pre_routing_finish`, net/bridge/br_netfilter_hooks.c).

use std::path::PathBuf;

use cni::identity;
use netlink::link::BridgePort;
use netlink::sysctl::Tree;
use netlink::{Handle, Link};
use node_api::config::Config;

/// Whether netfilter sees the packets that a bridge forwards between its ports.
const BRIDGE_NETFILTER: &str = "net/bridge/bridge-nf-call-iptables";

/// The pods' bridge ports. The plugin isolates new ports if necessary.
pub(super) struct BridgePorts {
    bridge: String,
    sysctls: Tree<PathBuf>,
    /// Whether new pods' ports are isolated. Starts out true, so that the first update isolates
    /// nothing: pods created before `network_policy` was enabled can only reach each other through
    /// the bridge.
    are_isolated: bool,
    /// The number of pods with a port that is not isolated; `None` before they are counted. It
    /// never grows, because the plugin isolates new ports.
    unprotected: Option<usize>,
}

impl BridgePorts {
    pub fn new(config: &Config) -> Self {
        Self {
            bridge: config.bridge.clone(),
            sysctls: Tree::new(config.sysctl_dir.clone()),
            are_isolated: true,
            unprotected: None,
        }
    }

    /// The number of pods whose same-node traffic bypasses the policies, because they were created
    /// before `network_policy` was enabled.
    pub fn unprotected(&self) -> usize {
        self.unprotected.unwrap_or_default()
    }

    /// If the host's `br_netfilter` setting has changed, turns isolation on or off for all pod
    /// ports. Otherwise only recounts the unprotected pods, as long as there are any.
    pub fn update(&mut self) -> netlink::Result<()> {
        // The sysctl is missing if `br_netfilter` is not loaded. Isolation is also the safe choice
        // after any other error.
        let has_netfilter = self
            .sysctls
            .get(BRIDGE_NETFILTER)
            .is_ok_and(|value| value == "1");
        let isolated = !has_netfilter;
        let is_same = self.are_isolated == isolated;
        if is_same && (has_netfilter || self.unprotected == Some(0)) {
            return Ok(());
        }
        let mut handle = Handle::new()?;
        let links = handle.links()?;
        let bridge = links.iter().find(|link| link.name == self.bridge);
        // The plugin marks a pod's host end with a label in the link's alias.
        let is_pod = |link: &&Link| {
            let label = link.alias.as_deref().and_then(identity::parse_label);
            link.master == bridge.map(|bridge| bridge.index) && label.is_some()
        };
        // The pod ports whose isolation flag is wrong.
        let ports = links.iter().filter(is_pod).filter(|link| {
            let port = link.port.as_ref();
            port.is_some_and(|port| port.isolated != isolated)
        });
        if is_same {
            self.unprotected = Some(ports.count());
            return Ok(());
        }
        let settings = BridgePort {
            isolated: Some(isolated),
            ..BridgePort::default()
        };
        handle.execute(ports.map(|port| settings.request(&port.name)).collect())?;
        self.are_isolated = isolated;
        self.unprotected = Some(0);
        Ok(())
    }
}
