//! `portmap`: from where a pod is reachable through a port of the host, and the removal of all
//! rules.
mod networks;
mod order;
mod reference;
mod robustness;
mod sctp;
mod services;
mod sharing;
mod traffic;
mod vanished;

use std::net::{IpAddr, SocketAddr};

use lab::chain::{Attached, Chain};
use lab::inspect::sh;
use lab::probe::{TcpEcho, exchange};
use lab::{Case, Need, Result, Space, cases, conf};
use serde_json::{Value, json};

pub fn cases() -> Vec<Case> {
    let needs = [Need::HeddleCni, Need::Program("ip"), Need::Program("nft")];
    let iptables = ["iptables-nft", "iptables-legacy"].map(Need::Program);
    cases![
        needs;
        traffic::host_port_is_reachable_from_everywhere,
        traffic::host_ip_limits_the_mapping_to_that_address,
        traffic::forwarded_connections_are_not_redirected,
        traffic::source_address_follows_the_snat_options,
        traffic::conditions_filter_connections,
        traffic::port_in_use_is_rejected_with_its_owner,
        networks::second_network_takes_over_the_port_after_del_of_the_first,
        traffic::pods_cannot_reach_the_loopback_address_of_the_host,
        traffic::port_on_a_loopback_address_is_closed_to_other_machines,
        traffic::connection_to_the_ipv6_loopback_address_is_refused,
        traffic::udp_flows_follow_a_changed_mapping,
        traffic::sctp_ports_are_mapped,
        services::dnat_services_precede_host_ports,
        services::iptables_services_precede_host_ports: iptables,
        services::address_of_kube_ipvs0_is_exempt,
        services::ipvs_services_precede_host_ports: lab::ipvs::NEEDS,
        order::only_ports_of_the_drivers_precede_other_rules,
        order::port_on_a_second_network_precedes_other_rules,
        order::podman_gateways_keep_their_dns_port,
        sharing::disjoint_conditions_share_a_port,
        reference::first_mapping_of_a_port_wins,
        reference::unused_conditions_are_not_parsed,
        reference::check_knows_the_rules_of_the_installed_release: iptables.into_iter().chain([Need::Reference("portmap")]),
        reference::check_knows_the_rules_of_the_latest_release: iptables.into_iter().chain([Need::LatestReference]),
        vanished::next_owner_of_the_address_inherits_nothing,
        vanished::port_is_free_for_a_new_pod,
        vanished::pod_of_another_plugin_is_noticed: [Need::Reference("bridge")],
        sctp::associations_reach_the_pod: [Need::Sctp],
        robustness::add_without_ports_changes_nothing: [Need::Program("strace")],
        robustness::invalid_configurations_are_rejected,
        robustness::check_detects_each_missing_part,
        robustness::gc_removes_only_stale_attachments,
        robustness::concurrent_calls_succeed,
        robustness::portmap_and_masquerading_share_a_table,
        robustness::del_succeeds_in_every_netns_state,
        robustness::add_is_undone_when_a_system_call_fails: [Need::Program("strace")],
        robustness::failed_conntrack_cleanup_is_a_warning: [Need::Program("strace")],
        robustness::del_succeeds_without_nftables: [Need::Program("strace")],
        robustness::del_succeeds_with_read_only_sysctls,
        robustness::cost_of_add_does_not_depend_on_the_number_of_ports: [Need::Program("strace")],
    ]
}

/// The configuration with ports `(hostPort, containerPort, protocol, hostIP)` and other keys.
pub fn portmap(ports: &[(u16, u16, &str, &str)], changes: Value) -> Value {
    let ports: Vec<_> = ports
        .iter()
        .map(|(host, container, protocol, ip)| {
            json!({"hostPort": host, "containerPort": container, "protocol": protocol, "hostIP": ip})
        })
        .collect();
    let plain = json!({
        "cniVersion": "1.1.0", "name": "lab", "type": "portmap", "capabilities": {"portMappings": true},
        "runtimeConfig": {"portMappings": ports},
    });
    conf::with(plain, changes)
}

fn socket_address(ip: &str, port: u16) -> Result<SocketAddr> {
    Ok(SocketAddr::new(ip.parse()?, port))
}

/// The source address that the server behind `to` sees for a connection from `from`.
fn source_seen(from: &Space, to: SocketAddr) -> Result<IpAddr> {
    Ok(exchange(from, to, b"hello")?.seen.ip())
}

/// Whether a connection to `to` ends at port 80 of this pod, which has a server only meanwhile.
fn reaches(from: &Space, to: SocketAddr, pod: &Attached) -> Result<bool> {
    let is_answered = || exchange(from, to, b"hello").is_ok();
    if is_answered() {
        return Ok(false);
    }
    let _servers = serve(pod, 80)?;
    Ok(is_answered())
}

fn repair(chain: &Chain) -> Result<String> {
    sh(chain.node.space(), "/opt/cni/bin/heddle-cni repair")
}

fn serve(pod: &Attached, port: u16) -> Result<[TcpEcho; 2]> {
    Ok([
        TcpEcho::start(pod.pod.space(), socket_address("0.0.0.0", port)?)?,
        TcpEcho::start(pod.pod.space(), SocketAddr::new(pod.address(1)?, port))?,
    ])
}
