//! The CNI project's plugins as an oracle: the same scenario must end the same way with both
//! implementations, except for the entries of `parity/differences.yaml`.
//!
//! A *scenario* is a chain of plugins, a host, and what happens to the pod. It comes from a file in
//! `parity/shapes`, or from a seed.

mod comparison;
mod connections;
mod dhcp;
mod differences;
mod generator;
mod host;
mod lifecycle;
mod scenario;
mod state;

use anyhow::ensure;
use lab::{Case, Need, Random, Result, cases};
use serde_json::json;

use comparison::compare_all;
use generator::Generator;
use host::{Host, Implementation};
use scenario::Scenario;

const FEW_SEEDS: u64 = 40;
const MANY_SEEDS: u64 = 300;

/// A case that compares the scenarios of `parity/shapes/NAME.yaml`.
macro_rules! shapes {
    ($name:literal) => {
        Case::new($name, || {
            compare_all(Scenario::load(&$name.replace("::", "/"))?)
        })
    };
}

pub fn cases() -> Vec<Case> {
    let common = [
        Need::HeddleCni,
        Need::LatestReference,
        Need::Program("ip"),
        Need::Program("tc"),
        Need::Program("nft"),
        Need::Program("iptables"),
    ];
    let macvlan = [Need::Link("macvlan")];
    let shaping = [Need::Link("ifb"), Need::Qdisc("tbf")];
    let tap = [Need::Link("tap")];
    let everything = [&macvlan[..], &shaping, &tap].concat();
    let dnsmasq = [Need::Program("dnsmasq")];
    let shapes = [
        shapes!("rules::accepts_what_the_reference_accepts"),
        shapes!("rules::extra_steps_are_not_fatal"),
        shapes!("rules::external_ipam_finds_the_link")
            .needs(macvlan)
            .needs(dnsmasq),
        shapes!("rules::reaches_the_same_state").needs(tap),
        shapes!("rules::leaves_foreign_objects_alone").needs(shaping),
        shapes!("rules::check_accepts_healthy_pods").needs(macvlan),
        shapes!("rules::identities_have_the_same_scope"),
        shapes!("users::container_engines").needs(macvlan),
        shapes!("users::kubernetes").needs(shaping),
        shapes!("users::secondary_networks").needs(everything.clone()),
        shapes!("types::bridge"),
        shapes!("types::bridge_vlans").needs([Need::VlanFiltering]),
        shapes!("types::dummy").needs([Need::Link("dummy")]),
        shapes!("types::ipvlan").needs([Need::Link("ipvlan")]),
        shapes!("types::loopback"),
        shapes!("types::static"),
        shapes!("types::vlan").needs([Need::Link("vlan")]),
        shapes!("types::vrf").needs([Need::Link("vrf")]),
    ];
    let others = cases![
        macs_differ_between_hosts: macvlan,
        few_seeds_match: everything.clone(),
        many_seeds_match: everything,
    ];
    let all = shapes.into_iter().chain(others);
    all.map(|case| case.needs(common)).collect()
}

/// Container ids are only unique on their host.
fn macs_differ_between_hosts() -> Result {
    let ipam = json!({"type": "host-local", "subnet": "10.1.0.0/24"});
    let plugins = [json!({"type": "macvlan", "master": "up0", "ipam": ipam})];
    for implementation in [Implementation::Reference, Implementation::Heddle] {
        let mut macs = Vec::new();
        for number in 1..=2 {
            let scenario = Scenario {
                before: format!("become_host {number}"),
                ..Scenario::default()
            };
            let host = Host::new(&scenario)?;
            let result = host.runtime(implementation).add(&plugins, &host.pod)??;
            macs.push(result["interfaces"][0]["mac"].clone());
        }
        ensure!(
            macs[0] != macs[1],
            "{implementation:?} gives the pods of two hosts the MAC {}",
            macs[0]
        );
    }
    Ok(())
}

fn few_seeds_match() -> Result {
    compare_seeds(FEW_SEEDS)
}

fn many_seeds_match() -> Result {
    compare_seeds(MANY_SEEDS)
}

fn compare_seeds(count: u64) -> Result {
    let generator = Generator::load()?;
    let scenarios = Random::seeds(count)?.map(|seed| generator.draw(seed));
    compare_all(scenarios.collect())
}
