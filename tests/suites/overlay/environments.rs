//! The daemon on nodes that differ from the lab's: a second interface, unknown cluster CIDRs, other
//! programs that edit the conflist.

mod chained_plugins;
mod cluster_cidrs;
mod node_address;

use std::fs;

use anyhow::ensure;
use lab::overlay::{Member, NEEDS};
use lab::{Case, Need, Result, cases};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain([Need::Program("ip")]);
        node_address::nodes_file_selects_the_uplink,
        node_address::electors_select_the_uplink,
        node_address::internal_ip_selects_the_uplink,
        node_address::address_on_the_loopback_interface_is_used,
        node_address::node_that_its_peers_reject_is_not_ready,
        cluster_cidrs::missing_ranges_are_discovered_and_grow,
        cluster_cidrs::family_without_a_range_is_not_used,
        chained_plugins::appended_plugins_stay_and_configured_plugins_follow_the_setting,
    ]
}

/// Replaces a text in the configuration of a member.
fn reconfigure(member: &Member, old: &str, new: &str) -> Result {
    const FILE: &str = "/etc/heddle/heddle.toml";
    member.node.run(|| {
        let text = fs::read_to_string(FILE)?;
        ensure!(text.contains(old), "no {old} in {text}");
        Ok(fs::write(FILE, text.replacen(old, new, 1))?)
    })
}
