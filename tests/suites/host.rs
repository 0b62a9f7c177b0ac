//! Heddle beside the other programs of a host: its firewall, Docker's rules, a VPN.
//! `systemd::firewalls` has ufw and firewalld.

pub mod access;
mod blockades;
mod forwarding;
mod missing_rules;
mod neighbours;
pub mod preference;
mod reload;
mod saved_ruleset;

use std::net::IpAddr;

use anyhow::Context;
use lab::overlay::{Cluster, Member, NEEDS, NODES, Placed, gossip_config};
use lab::releases::PREVIOUS;
use lab::{Case, Need, Result, cases, resolved};
use serde_json::{Value, json};

pub fn cases() -> Vec<Case> {
    let programs = ["ip", "nft", "iptables", "sysctl", "tc"].map(Need::Program);
    let current_nftables = [Need::Program(saved_ruleset::CURRENT_PROGRAMS)];
    cases![
        NEEDS.into_iter().chain(programs);
        reload::daemon_restores_the_rules_of_the_plugins,
        reload::forged_flow_ends_with_the_repair,
        reload::one_command_restores_plugin_rules_without_a_daemon,
        reload::containers_of_the_previous_release_are_restored: [Need::Release(PREVIOUS)],
        reload::saved_rules_of_deleted_containers_block_no_port,
        missing_rules::flush_opens_nothing_on_a_host,
        missing_rules::flush_lifts_no_policy,
        missing_rules::guard_comes_and_goes_without_a_lost_packet,
        missing_rules::saved_ruleset_opens_nothing_that_was_closed_since,
        missing_rules::guard_is_invisible_while_the_rules_exist,
        missing_rules::disabled_guard_is_removed: [Need::Program("strace")],
        missing_rules::neighbour_reaches_a_published_port: [Need::BridgeNetfilter],
        missing_rules::guard_stays_closed_while_the_nodes_are_unknown,
        missing_rules::guard_opens_on_a_host_without_an_uplink,
        saved_ruleset::rules_of_plain_hosts_load_at_boot: current_nftables,
        saved_ruleset::rules_of_services_load_at_boot: current_nftables,
        saved_ruleset::rules_of_policies_load_at_boot: [current_nftables[0], Need::Program("dnsmasq"), Need::Program("dig")],
        forwarding::lan_traffic_is_not_forwarded_until_another_program_enables_forwarding,
        forwarding::guests_of_a_bridge_reach_each_other_but_are_not_routed,
        forwarding::removal_keeps_what_others_rely_on,
        neighbours::source_nat_of_the_administrator_wins,
        neighbours::only_queries_of_docker_are_redirected,
        neighbours::routing_rule_of_a_vpn_does_not_take_the_cluster,
        neighbours::resolved_knows_the_zone_with_and_without_containers: resolved::NEEDS,
        access::outsiders_reach_only_published_ports,
        access::boundary_holds_without_masquerading,
        access::only_listed_networks_reach_containers,
        access::advice_opens_no_published_port,
        access::new_cluster_sets_direct_access_unless_a_port_is_taken,
        preference::new_cluster_prefers_ipv4_and_keeps_ipv6,
        preference::host_without_ipv4_keeps_ipv6_first,
        blockades::join_fails_until_the_printed_rules_are_added,
        blockades::doctor_names_the_rule_of_its_own_host,
        blockades::doctor_fails_if_rules_are_unreadable: [Need::Program("setpriv")],
    ]
}

/// A cluster of one node, at 192.0.1.11, whose daemon is not started.
pub fn single_node(config: &str) -> Result<Cluster> {
    let mut cluster = Cluster::new(&format!("membership = \"static\"\n{config}"))?;
    cluster.members.truncate(1);
    cluster.write_nodes(&NODES[..1])?;
    Ok(cluster)
}

/// The same with the names of containers, which need gossip.
pub fn single_node_with_names() -> Result<Cluster> {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], "names = true"))?;
    cluster.members.truncate(1);
    Ok(cluster)
}

pub fn start(cluster: &mut Cluster) -> Result {
    cluster.start()?;
    cluster.ready()
}

/// Adds a pod whose port 80 is published at `port`.
pub fn publishing_pod(member: &Member, name: &str, port: u16) -> Result<Placed> {
    let pod = member.node.pod(name)?;
    let mappings =
        json!({"portMappings": [{"hostPort": port, "containerPort": 80, "protocol": "tcp"}]});
    let mut command = pod.cnitool("add", "heddle");
    let result: Value = serde_json::from_str(&command.env("CAP_ARGS", mappings.to_string()).ok()?)?;
    let address = |ip: &Value| -> Result<IpAddr> {
        let network: ipnetwork::IpNetwork =
            ip["address"].as_str().context("no address")?.parse()?;
        Ok(network.ip())
    };
    let addresses = result["ips"]
        .as_array()
        .into_iter()
        .flatten()
        .map(address)
        .collect::<Result<_>>()?;
    Ok(Placed { pod, addresses })
}
