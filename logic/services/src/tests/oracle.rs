//! The semantics of Services, decided for one connection at a time from the JSON of all objects. It
//! assumes that no two Services have the same frontend.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnetwork::IpNetwork;
use serde_json::Value;

use super::world::{Outcome, World};
use crate::{Environment, Frontend};

#[derive(Clone, Copy, PartialEq)]
enum Via {
    ClusterIp,
    LoadBalancer,
    Other,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is(value: &Value, address: IpAddr) -> bool {
    value.as_str().and_then(|text| text.parse().ok()) == Some(address)
}

fn any_contains(ranges: &[IpNetwork], address: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(address))
}

pub fn outcome(world: &World, environment: &Environment, client: IpAddr, to: Frontend) -> Outcome {
    let is_usable_outside = !any_contains(&environment.cluster_cidrs, to.address)
        && !any_contains(&environment.service_cidrs, to.address);
    let mut is_cluster_ip = false;
    for (name, service) in &world.services {
        let spec = &service["spec"];
        let has_family = items(&spec["clusterIPs"])
            .filter_map(|ip| ip.as_str()?.parse::<IpAddr>().ok())
            .any(|ip| ip.is_ipv4() == to.address.is_ipv4());
        if !has_family
            || service["metadata"]["labels"]["service.kubernetes.io/service-proxy-name"].is_string()
        {
            continue;
        }
        let is_own = items(&spec["clusterIPs"]).any(|ip| is(ip, to.address));
        is_cluster_ip |= is_own;
        let is_balancer = spec["type"] == "LoadBalancer"
            && items(&service["status"]["loadBalancer"]["ingress"])
                .any(|entry| is(&entry["ip"], to.address) && entry["ipMode"] != "Proxy");
        let is_external = items(&spec["externalIPs"]).any(|ip| is(ip, to.address))
            && any_contains(&environment.external_ip_ranges, to.address);
        for port in items(&spec["ports"]).filter(|port| port["protocol"] == to.protocol.to_string())
        {
            let via = match port["port"] == to.port {
                true if is_own => Via::ClusterIp,
                true if is_usable_outside && is_balancer => Via::LoadBalancer,
                true if is_usable_outside && is_external => Via::Other,
                _ if port["nodePort"] == to.port
                    && environment.node_addresses.contains(&to.address) =>
                {
                    Via::Other
                }
                _ => continue,
            };
            if via == Via::LoadBalancer && !is_allowed(spec, environment, client, to.address) {
                return Outcome::Dropped;
            }
            return choose(
                spec,
                via,
                &endpoints(world, name, port, to.address),
                environment,
                client,
            );
        }
    }
    if is_cluster_ip {
        Outcome::Rejected
    } else {
        Outcome::Untouched
    }
}

fn is_allowed(spec: &Value, environment: &Environment, client: IpAddr, address: IpAddr) -> bool {
    let ranges: Vec<IpNetwork> = items(&spec["loadBalancerSourceRanges"])
        .map(|range| range.as_str().unwrap().trim().parse().unwrap())
        .collect();
    let allows_node = environment
        .node_addresses
        .iter()
        .any(|own| own.is_ipv4() == address.is_ipv4() && any_contains(&ranges, *own));
    ranges.is_empty() || any_contains(&ranges, client) || client == address && allows_node
}

fn endpoints<'a>(
    world: &'a World,
    service: &str,
    port: &Value,
    family: IpAddr,
) -> BTreeMap<SocketAddr, &'a Value> {
    let address_type = if family.is_ipv4() { "IPv4" } else { "IPv6" };
    let mut all = Vec::new();
    for slice in world.slices.values() {
        if slice["metadata"]["labels"]["kubernetes.io/service-name"] != service
            || slice["addressType"] != address_type
        {
            continue;
        }
        for target in items(&slice["ports"]).filter(|target| {
            target["name"] == port["name"] && target["protocol"] == port["protocol"]
        }) {
            for endpoint in items(&slice["endpoints"]) {
                let address: IpAddr = endpoint["addresses"][0].as_str().unwrap().parse().unwrap();
                let number = target["port"].as_u64().unwrap().try_into().unwrap();
                all.extend(
                    (address.is_ipv4() == family.is_ipv4())
                        .then_some((SocketAddr::new(address, number), endpoint)),
                );
            }
        }
    }
    // The last entry of an address counts.
    all.sort_by_key(|(_, endpoint)| endpoint["conditions"]["terminating"] == true);
    all.into_iter().rev().collect()
}

fn choose(
    spec: &Value,
    via: Via,
    endpoints: &BTreeMap<SocketAddr, &Value>,
    environment: &Environment,
    client: IpAddr,
) -> Outcome {
    let is_pod = any_contains(&environment.cluster_cidrs, client);
    let is_outside = !is_pod && !environment.node_addresses.contains(&client);
    let has_local_policy = spec[if via == Via::ClusterIp {
        "internalTrafficPolicy"
    } else {
        "externalTrafficPolicy"
    }] == "Local";
    let stays_here = has_local_policy && (via == Via::ClusterIp || is_outside);
    let with = |test: &dyn Fn(&Value) -> bool| -> Vec<(SocketAddr, &Value)> {
        endpoints
            .iter()
            .filter(|(_, endpoint)| test(endpoint))
            .map(|(address, endpoint)| (*address, *endpoint))
            .collect()
    };
    let mut ready = with(&|endpoint| endpoint["conditions"]["ready"] != false);
    let mut draining = with(&|endpoint| {
        endpoint["conditions"]["serving"] != false && endpoint["conditions"]["terminating"] == true
    });
    if ready.is_empty() && draining.is_empty() {
        return Outcome::Rejected;
    }
    if stays_here {
        for list in [&mut ready, &mut draining] {
            list.retain(|(_, endpoint)| endpoint["nodeName"] == *environment.node);
        }
    } else {
        for (kind, own) in [
            ("forNodes", Some(&environment.node)),
            ("forZones", environment.zone.as_ref()),
        ] {
            let is_for_us = |(_, endpoint): &(_, &Value)| {
                items(&endpoint["hints"][kind])
                    .any(|hint| hint["name"].as_str() == own.map(String::as_str))
            };
            if ready
                .iter()
                .all(|(_, endpoint)| items(&endpoint["hints"][kind]).count() > 0)
                && ready.iter().any(is_for_us)
            {
                ready.retain(is_for_us);
                break;
            }
        }
    }
    let chosen = if ready.is_empty() { draining } else { ready };
    if chosen.is_empty() {
        return Outcome::Dropped;
    }
    let is_own_pod = any_contains(&environment.pod_cidrs, client);
    let is_masqueraded = |endpoint: SocketAddr| match (via, has_local_policy) {
        _ if is_own_pod && endpoint.ip() == client => true,
        (Via::ClusterIp, _) => !is_own_pod,
        (_, false) => true,
        (_, true) => !is_own_pod && !is_outside,
    };
    let timeout = spec["sessionAffinityConfig"]["clientIP"]["timeoutSeconds"]
        .as_u64()
        .unwrap_or(10_800);
    Outcome::Translated(
        chosen
            .into_iter()
            .map(|(endpoint, _)| (endpoint, is_masqueraded(endpoint)))
            .collect(),
        (spec["sessionAffinity"] == "ClientIP").then(|| timeout.try_into().unwrap()),
    )
}
