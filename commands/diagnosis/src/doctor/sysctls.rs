//! Checks for sysctls that make the kernel silently drop pod traffic.

use std::net::{IpAddr, Ipv4Addr};

use base::IpFamily;
use netlink::nft::{Family, Table};
use node_api::names::{DEVICES, TUNNELS};
use node_host::forwarding::{disabled_by, global_key};
use node_host::own_conflist::OwnConflist;
use overlay_daemon::inspect::is_vpn;

use super::context::Context;
use super::pods;
use super::problem::NodeProblem;
use crate::addresses::overlay_address;

/// The `rp_filter` value for strict mode. Loose mode is 2.
const STRICT: u8 = 1;

pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    if context.is_on_standby() {
        return None;
    }
    let mut problems = forwarding(context);
    problems.extend(reverse_path_filter(context));
    problems.extend(router_advertisements(context));
    problems.extend(proxy_arp(context));
    problems.extend(bridge_netfilter(context));
    Some(problems)
}

/// Returns a problem for each sysctl that disables forwarding on an interface that pod traffic
/// uses.
fn forwarding(context: &Context) -> Vec<NodeProblem> {
    let workload = context.workload();
    let config = context.config;
    let mut interfaces: Vec<&str> = Vec::new();
    interfaces.extend(context.uplink.as_deref());
    interfaces.push(&config.bridge);
    interfaces.extend(config.previous_devices.iter().map(String::as_str));
    interfaces.extend(DEVICES);
    interfaces.extend(TUNNELS);
    // Only the family of these addresses matters. IPv6 is checked if this node has an IPv6 pod
    // CIDR.
    let mut addresses = vec![IpAddr::from(Ipv4Addr::UNSPECIFIED)];
    if let Some(status) = context.daemon_status() {
        addresses.extend(overlay_address(&status.pod_cidrs, IpFamily::Ipv6));
    }
    let mut problems = Vec::new();
    for address in addresses {
        let family = IpFamily::of(address);
        for interface in &interfaces {
            let Some(key) = disabled_by(&config.sysctl_dir, address, interface) else {
                continue;
            };
            let cause = format!("the value is 0, so the node does not forward {family} packets");
            problems.push(if key == global_key(family) {
                NodeProblem::sysctl(&key, &format!("{cause} of {workload}s"), "1")
            } else {
                NodeProblem::sysctl(&key, &format!("{cause} that arrive on {interface}"), "1")
            });
        }
    }
    // A global sysctl is found once for each interface.
    problems.dedup();
    problems
}

/// Reports a strict reverse path filter on a VXLAN device. The kernel uses the higher of the
/// interface's value and the `all` value (Documentation/networking/ip-sysctl.rst).
fn reverse_path_filter(context: &Context) -> Option<NodeProblem> {
    let key = |interface: &str| format!("net/ipv4/conf/{interface}/rp_filter");
    // A value that doesn't parse as a small number cannot be strict mode.
    let value = |interface: &str| context.sysctl(&key(interface))?.parse::<u8>().ok();
    let of_all = value("all")?;
    let device = DEVICES
        .into_iter()
        .find(|device| value(device).is_some_and(|of_device| of_device.max(of_all) == STRICT))?;
    let cause = "the filter is strict and drops VXLAN packets whose replies take another path";
    Some(NodeProblem::sysctl(&key(device), cause, "2"))
}

/// Reports an uplink that ignores router advertisements because `accept_ra` is 1 and the node
/// forwards IPv6.
fn router_advertisements(context: &mut Context) -> Option<NodeProblem> {
    let uplink = context.route.link(context.uplink.as_ref()?).ok()??;
    // A layer 3 VPN configures its addresses and routes itself.
    if is_vpn(&uplink) && uplink.mac.is_none() {
        return None;
    }
    let key = format!("net/ipv6/conf/{}/accept_ra", uplink.name);
    let forwards = context.sysctl("net/ipv6/conf/all/forwarding")? == "1";
    (forwards && context.sysctl(&key)? == "1").then(|| {
        let cause = "the value is 1, so a forwarding node ignores router advertisements, and its default route expires";
        NodeProblem::sysctl(&key, cause, "2")
    })
}

/// Reports if `proxy_arp` is enabled on the bridge.
fn proxy_arp(context: &Context) -> Option<NodeProblem> {
    let workload = context.workload();
    let key = format!("net/ipv4/conf/{}/proxy_arp", context.config.bridge);
    (context.sysctl(&key)? == "1").then(|| {
        let cause = format!("the value is 1, so the node answers ARP requests between its {workload}s, and their packets are lost");
        NodeProblem::sysctl(&key, &cause, "0")
    })
}

/// Reports that br_netfilter is off on a node with kube-proxy's iptables rules, which then miss
/// bridged packets.
fn bridge_netfilter(context: &mut Context) -> Option<NodeProblem> {
    if context.implements_services() {
        return None;
    }
    let conflist = OwnConflist::read(&context.config.conflist_path());
    if conflist.routes_via_gateway() && pods::bypassing_gateway(context).is_empty() {
        return None;
    }
    let nat = Table::new(Family::Ipv4, "nat");
    // The `forwarding` check reports if nftables cannot be read.
    let Ok(Some(_chain)) = context.nft.chain(nat, "KUBE-SERVICES") else {
        return None;
    };
    let key = "net/bridge/bridge-nf-call-iptables";
    match context.sysctl(key).as_deref() {
        Some("0") => {
            let cause =
                "the value is 0, so pods cannot reach a Service whose backend is on the same node";
            Some(NodeProblem::sysctl(key, cause, "1"))
        }
        None => Some(NodeProblem::error(
            "br_netfilter",
            "the module is not loaded, so pods cannot reach a Service whose backend is on the same node",
            "modprobe br_netfilter; or reboot this node, after which its pods do not need the module",
        )),
        Some(_) => None,
    }
}
