//! Services whose pods are on another node.
use std::net::{IpAddr, SocketAddr};

use lab::Result;
use lab::inspect::sh;
use lab::probe::{Capture, TcpEcho, exchange};

use crate::encryption::{cluster, expect_encrypted};

/// The address of a Service and its node port.
pub(super) const SERVICES: [(&str, &str); 2] = [("ip", "10.96.0.10"), ("ip6", "fd96::10")];
pub(super) const PORT: u16 = 80;
pub(super) const NODE_PORT: u16 = 30080;

/// Rules as kube-proxy creates them select a pod on the other switch. Clients are a pod, a node,
/// and a host outside of the cluster.
pub fn services_are_encrypted() -> Result {
    let cluster = cluster("required")?;
    cluster.members[0].close_open_pairs()?;
    let pods = cluster.pods()?;
    let node = cluster.members[0].node.space();
    let outside = cluster.fabric.space();
    for ((family, service), address) in SERVICES.into_iter().zip(&pods[2].addresses) {
        let server = TcpEcho::start(pods[2].pod.space(), (*address, 0).into())?;
        sh(node, &rules(family, service, server.address()))?;
        let capture = Capture::start(outside, None)?;
        let service = SocketAddr::new(service.parse()?, PORT);
        exchange(pods[0].pod.space(), service, b"from a pod")?;
        exchange(node, service, b"from a node")?;
        let node_address: IpAddr = match address {
            IpAddr::V4(_) => "192.0.1.11".parse()?,
            IpAddr::V6(_) => "fd00:1::11".parse()?,
        };
        let node_port = SocketAddr::new(node_address, NODE_PORT);
        exchange(outside, node_port, b"from outside")?;
        expect_encrypted(capture, family)?;
    }
    Ok(())
}

/// Clients other than pods get the address of the node, so that replies pass it.
pub(super) fn rules(family: &str, service: &str, pod: SocketAddr) -> String {
    let pods = match pod {
        SocketAddr::V4(_) => "10.32.0.0/16",
        SocketAddr::V6(_) => "fd32::/48",
    };
    format!(
        "nft -f - <<'EOF'\n\
         table {family} kube-proxy {{\n\
           chain services {{\n\
             {family} daddr {service} tcp dport {PORT} goto endpoint\n\
             fib daddr type local tcp dport {NODE_PORT} goto endpoint\n\
           }}\n\
           chain endpoint {{\n\
             {family} saddr != {pods} meta mark set meta mark or 0x4000\n\
             meta l4proto tcp dnat to {pod}\n\
           }}\n\
           chain nat-prerouting {{ type nat hook prerouting priority dstnat; jump services; }}\n\
           chain nat-output {{ type nat hook output priority -100; jump services; }}\n\
           chain nat-postrouting {{\n\
             type nat hook postrouting priority srcnat;\n\
             meta mark & 0x4000 != 0 masquerade fully-random\n\
           }}\n\
         }}\n\
         EOF"
    )
}
