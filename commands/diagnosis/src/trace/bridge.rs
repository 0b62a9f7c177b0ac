//! Traces a packet across the pod bridge, either to the bridge's own address (the gateway) or to
//! another port.

use std::net::IpAddr;

use netlink::Link;
use netlink::sysctl::Tree;
use node_host::forwarding::bridge_netfilter;

use super::lookup::TraceEnd;
use super::result::{Hop, ProxyMode};
use super::tracer::{Step, Tracer};

/// Where the bridge delivers a frame.
pub enum BridgeExit {
    /// To the bridge's own address, and thus to the node's routing.
    Gateway,
    /// To the destination's port.
    OtherPort,
}

impl Tracer<'_> {
    /// Follows the packet from the source's `port` across the bridge. `next` is the next hop in the
    /// source's route, and `destination` is the local pod with the address `dst`, if any.
    pub fn cross_bridge(
        &mut self,
        bridge: &Link,
        port: &Link,
        next: IpAddr,
        dst: IpAddr,
        destination: Option<&TraceEnd>,
    ) -> Step<BridgeExit> {
        if !bridge.up {
            // Ends the trace, with the remedy for an interface that is down.
            self.pass_interface("node", bridge, "")?;
        }
        if bridge.name == self.config.bridge {
            self.pass_gate()?;
        }
        if port
            .port
            .as_ref()
            .is_some_and(|settings| !settings.forwarding)
        {
            let hop = Hop::link("node", port, "").lost(
                format!(
                    "{} is not in the forwarding state as a port of {}",
                    port.name, bridge.name
                ),
                format!("bridge link show dev {}", port.name),
            );
            self.pass(hop)?;
        }
        let addresses = self.route.addresses(Some(bridge.index));
        let addresses = self.require("node", &bridge.name, addresses)?;
        if addresses.iter().any(|address| address.network.ip() == next) {
            self.pass_interface("node", bridge, &format!("has the gateway address {next}"))?;
            return Step::Continue(BridgeExit::Gateway);
        }
        let is_for_gateway = next != dst;
        // A Docker container with published ports uses the host's address in `docker_gwbridge`.
        if is_for_gateway && self.read_route(next)?.is_some_and(|route| route.local) {
            self.pass_interface(
                "node",
                bridge,
                &format!("leads to the gateway address {next}"),
            )?;
            return Step::Continue(BridgeExit::Gateway);
        }
        if is_for_gateway {
            let hop = Hop::link("node", bridge, "").lost(
                format!("{} does not have the gateway address {next}", bridge.name),
                format!(
                    "ip address add {next}/PREFIX dev {}, with the prefix length of the node's subnet",
                    bridge.name
                ),
            );
            self.pass(hop)?;
        }
        self.forward_between_ports(bridge, port, dst, destination)?;
        Step::Continue(BridgeExit::OtherPort)
    }

    /// Follows the packet from the source's `port` to `destination`'s port. Netfilter, proxy ARP
    /// and port isolation can each stop it.
    fn forward_between_ports(
        &mut self,
        bridge: &Link,
        port: &Link,
        dst: IpAddr,
        destination: Option<&TraceEnd>,
    ) -> Step {
        let workload = self.workload();
        self.pass_interface("node", bridge, "forwards to another port")?;
        // Bridged packets pass only the ports, so `--live` cannot capture them on the bridge
        // interface.
        if let Some(hop) = self.hops.last_mut() {
            hop.link = None;
        }
        if self.sysctl(bridge_netfilter(dst)).as_deref() == Some("1") {
            self.pass_forward_filters(dst)?;
        }
        let proxy_arp = format!("net/ipv4/conf/{}/proxy_arp", bridge.name);
        if dst.is_ipv4() && self.sysctl(&proxy_arp).as_deref() == Some("1") {
            let hop = Hop::new("node", format!("sysctl {proxy_arp}"), "").lost(
                format!("the node answers ARP requests for other {workload}s, and receives their packets itself"),
                format!("sysctl -w net.ipv4.conf.{}.proxy_arp=0", bridge.name),
            );
            self.pass(hop)?;
        }
        let is_isolated =
            |link: &Link| link.port.as_ref().is_some_and(|settings| settings.isolated);
        if let Some(other) = destination.and_then(|pod| self.host_link(pod))
            && is_isolated(port)
            && is_isolated(&other)
        {
            let hop = Hop::link("node", &other, "").lost(
                format!(
                    "{} and {} are isolated ports, which reach only the gateway",
                    port.name, other.name
                ),
                format!("bridge link set dev {} isolated off", other.name),
            );
            self.pass(hop)?;
        }
        Step::Continue(())
    }

    /// Ends the trace unless br_netfilter is on. Call this for a Service backend `dst` that shares
    /// the source's bridge and has a direct route to the source. Its response is bridged, so NAT
    /// only translates it back if br_netfilter is on.
    pub fn require_translated_response(
        &mut self,
        bridge: &Link,
        dst: IpAddr,
        mode: ProxyMode,
    ) -> Step {
        let proxy = if mode == ProxyMode::Heddle {
            "Heddle"
        } else {
            "kube-proxy"
        };
        let key = bridge_netfilter(dst);
        if self.sysctl(key).is_some_and(|value| value != "0") {
            return Step::Continue(());
        }
        let hop = Hop::new("node", format!("sysctl {key}"), "").lost(
            format!("the response of a pod on {} bypasses {proxy}'s rules, so it has the wrong source address", bridge.name),
            format!("modprobe br_netfilter; sysctl -w {}=1", key.replace('/', ".")),
        );
        self.pass(hop)
    }

    /// Reads a sysctl, given its path under `/proc/sys`. These sysctls are world-readable, so
    /// `None` means that the module is not loaded or the interface doesn't exist.
    pub fn sysctl(&self, key: &str) -> Option<String> {
        Tree::new(&self.config.sysctl_dir).get(key).ok()
    }
}
