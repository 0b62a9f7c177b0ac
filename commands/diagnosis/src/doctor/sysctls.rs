//! Kernel settings that make the kernel drop pod traffic without an error.

use std::net::{IpAddr, Ipv4Addr};

use ipnetwork::IpNetwork;
use netlink::nft::{Family, Table};
use node_api::names::{DEVICES, TUNNELS};
use node_host::forwarding::{disabled_by, global_key};

use super::context::Context;
use super::problem::Problem;

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let mut problems = forwarding(context);
    problems.extend(reverse_path_filter(context));
    problems.extend(router_advertisements(context));
    problems.extend(proxy_arp(context));
    problems.extend(bridge_netfilter(context));
    Some(problems)
}

/// One problem for each sysctl that keeps an interface of the pods' paths from forwarding.
fn forwarding(context: &Context) -> Vec<Problem> {
    let config = context.config;
    let own_cidrs = context.status.iter().flat_map(|status| &status.pod_cidrs);
    let ipv6 = own_cidrs.map(IpNetwork::ip).find(IpAddr::is_ipv6);
    let named = context.uplink.iter().chain([&config.bridge]);
    let named = named.chain(&config.previous_devices).map(String::as_str);
    let interfaces: Vec<&str> = named.chain(DEVICES).chain(TUNNELS).collect();
    let mut problems = Vec::new();
    for address in [IpAddr::from(Ipv4Addr::UNSPECIFIED)]
        .into_iter()
        .chain(ipv6)
    {
        let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
        for interface in &interfaces {
            let Some(key) = disabled_by(&config.sysctl_dir, address, interface) else {
                continue;
            };
            let cause = format!("the value is 0, so the node does not forward {family} packets");
            problems.push(if key == global_key(base::IpFamily::of(address)) {
                Problem::sysctl(&key, &format!("{cause} of pods"), "1")
            } else {
                Problem::sysctl(&key, &format!("{cause} that arrive on {interface}"), "1")
            });
        }
    }
    problems.dedup();
    problems
}

/// The kernel uses the maximum of the interface's value and that of `all` (Documentation/networking/ip-sysctl.rst); 1 is strict.
fn reverse_path_filter(context: &Context) -> Option<Problem> {
    let value = |name: &str| {
        let value = context.sysctl(&format!("net/ipv4/conf/{name}/rp_filter"))?;
        value.parse::<u8>().ok()
    };
    let all = value("all")?;
    let is_strict = |device: &&str| value(device).is_some_and(|value| value.max(all) == 1);
    DEVICES.into_iter().find(is_strict).map(|device| {
        let cause = "the filter is strict and drops VXLAN packets whose replies take another path";
        Problem::sysctl(&format!("net/ipv4/conf/{device}/rp_filter"), cause, "2")
    })
}

fn router_advertisements(context: &Context) -> Option<Problem> {
    let key = format!("net/ipv6/conf/{}/accept_ra", context.uplink.as_ref()?);
    let forwards = context.sysctl("net/ipv6/conf/all/forwarding")? == "1";
    (forwards && context.sysctl(&key)? == "1").then(|| {
        let cause = "the value is 1, so a forwarding node ignores router advertisements, and its default route expires";
        Problem::sysctl(&key, cause, "2")
    })
}

fn proxy_arp(context: &Context) -> Option<Problem> {
    let key = format!("net/ipv4/conf/{}/proxy_arp", context.config.bridge);
    (context.sysctl(&key)? == "1").then(|| {
        let cause = "the value is 1, so the node answers ARP requests between its pods, and their packets are lost";
        Problem::sysctl(&key, cause, "0")
    })
}

/// kube-proxy's iptables rules apply to bridged packets only with br_netfilter.
fn bridge_netfilter(context: &mut Context) -> Option<Problem> {
    if context.implements_services() {
        return None;
    }
    let nat = Table {
        family: Family::Ipv4,
        name: "nat",
    };
    context.nft.chain(nat, "KUBE-SERVICES").ok().flatten()?;
    let key = "net/bridge/bridge-nf-call-iptables";
    match context.sysctl(key).as_deref() {
        Some("0") => {
            let cause =
                "the value is 0, so pods cannot reach a Service whose backend is on the same node";
            Some(Problem::sysctl(key, cause, "1"))
        }
        None => Some(Problem::error(
            "br_netfilter",
            "the module is not loaded, so pods cannot reach a Service whose backend is on the same node",
            "modprobe br_netfilter",
        )),
        Some(_) => None,
    }
}
