//! A Service's address and port come before a host port, as with the reference plugin.
use std::net::SocketAddr;

use lab::chain::Chain;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::{Result, ipvs};
use serde_json::json;

use crate::portmap::{portmap, serve, socket_address, source_seen};

/// kube-proxy's modes `iptables` and `nftables` have this priority. Only the Service's backend
/// listens.
pub fn dnat_services_precede_host_ports() -> Result {
    let chain = Chain::new()?;
    let (pod, backend) = (chain.attach("pod")?, chain.attach("backend")?);
    let _servers = serve(&backend, 8443)?;
    for hook in ["prerouting", "output"] {
        let rule = format!(
            "ip daddr 192.0.2.1 tcp dport 443 dnat to {}:8443",
            backend.address(0)?
        );
        sh(
            chain.node.space(),
            &format!(
                "nft 'table ip kube-proxy {{ chain {hook} {{ type nat hook {hook} priority -100; {rule}; }}; }}'"
            ),
        )?;
    }
    chain.add(&portmap(&[(443, 80, "tcp", "")], json!({})), &pod)?;
    for client in [chain.world.space(), chain.node.space()] {
        source_seen(client, socket_address("192.0.2.1", 443)?)?;
    }
    Ok(())
}

pub fn iptables_services_precede_host_ports() -> Result {
    for iptables in ["iptables-nft", "iptables-legacy"] {
        let chain = Chain::new()?;
        let (pod, backend) = (chain.attach("pod")?, chain.attach("backend")?);
        let _servers = serve(&backend, 8443)?;
        sh(chain.node.space(), &format!(
            "{iptables} -t nat -N KUBE-SERVICES; {iptables} -t nat -A PREROUTING -j KUBE-SERVICES
                 {iptables} -t nat -A KUBE-SERVICES -p tcp --dport 443 -j DNAT --to {}:8443", backend.address(0)?))?;
        chain.add(&portmap(&[(443, 80, "tcp", "")], json!({})), &pod)?;
        source_seen(chain.world.space(), socket_address("192.0.2.1", 443)?)?;
    }
    Ok(())
}

/// Only the pod with the host port listens.
pub fn address_of_kube_ipvs0_is_exempt() -> Result {
    let chain = Chain::new()?;
    let node = chain.node.space();
    sh(
        node,
        "ip link add kube-ipvs0 type bridge; ip address add 10.96.0.1/32 dev kube-ipvs0",
    )?;
    let pod = chain.attach("pod")?;
    let _servers = serve(&pod, 80)?;
    chain.add(&portmap(&[(443, 80, "tcp", "")], json!({})), &pod)?;
    source_seen(node, socket_address("192.0.2.1", 443)?)?;
    ensure_fails(
        source_seen(node, socket_address("10.96.0.1", 443)?),
        Failure::Refused,
    )
}

/// A ClusterIP, and load balancers at the node's addresses, whose other host ports keep working.
pub fn ipvs_services_precede_host_ports() -> Result {
    let chain = Chain::new()?;
    let (pod, backend) = (chain.attach("pod")?, chain.attach("backend")?);
    let _servers = (serve(&backend, 8443)?, serve(&pod, 80)?);
    let (node, world) = (chain.node.space(), chain.world.space());
    sh(world, "ip route add 10.96.0.1 via 192.0.2.1")?;
    let services = [("10.96.0.1", 0), ("192.0.2.1", 0), ("2001:db8::1", 1)];
    for (address, family) in services {
        let endpoint = SocketAddr::new(backend.address(family)?, 8443);
        ipvs::add_service(node, socket_address(address, 443)?, &[endpoint])?;
    }
    chain.add(
        &portmap(&[(443, 9, "tcp", ""), (80, 80, "tcp", "")], json!({})),
        &pod,
    )?;
    for (address, _) in services {
        source_seen(world, socket_address(address, 443)?)?;
        source_seen(world, socket_address(address, 80)?)?;
    }
    Ok(())
}
