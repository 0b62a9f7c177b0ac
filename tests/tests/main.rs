//! The suites of the lab, in one executable. The name of a case starts with that of its suite.
use std::process::ExitCode;

mod aarch64;
mod bad_input;
mod bandwidth;
mod bgp;
mod bridge;
mod chaos;
mod churn;
mod compatibility;
mod crash;
mod delete_matrix;
mod differential;
mod encryption;
mod etcd;
mod examples;
mod fast_path;
mod faults;
mod firewall;
mod gates;
mod helm;
mod install;
mod isolation;
mod links;
mod migration;
mod missing_modules;
mod network_policy;
mod nomad;
mod overlay;
mod podman;
mod portmap;
mod power_loss;
mod probes;
mod reference_defects;
mod replay;
mod runtimes;
mod symlinks;
mod systemd;
mod tuning;
mod whole_chain;
mod without_ipv6;

fn main() -> ExitCode {
    let suites = [
        ("aarch64", aarch64::cases()),
        ("bad_input", bad_input::cases()),
        ("bandwidth", bandwidth::cases()),
        ("bgp", bgp::cases()),
        ("bridge", bridge::cases()),
        ("chaos", chaos::cases()),
        ("churn", churn::cases()),
        ("compatibility", compatibility::cases()),
        ("crash", crash::cases()),
        ("delete_matrix", delete_matrix::cases()),
        ("differential", differential::cases()),
        ("encryption", encryption::cases()),
        ("etcd", etcd::cases()),
        ("examples", examples::cases()),
        ("fast_path", fast_path::cases()),
        ("faults", faults::cases()),
        ("firewall", firewall::cases()),
        ("gates", gates::cases()),
        ("helm", helm::cases()),
        ("install", install::cases()),
        ("isolation", isolation::cases()),
        ("links", links::cases()),
        ("migration", migration::cases()),
        ("missing_modules", missing_modules::cases()),
        ("network_policy", network_policy::cases()),
        ("nomad", nomad::cases()),
        ("overlay", overlay::cases()),
        ("podman", podman::cases()),
        ("portmap", portmap::cases()),
        ("power_loss", power_loss::cases()),
        ("probes", probes::cases()),
        ("reference_defects", reference_defects::cases()),
        ("replay", replay::cases()),
        ("runtimes", runtimes::cases()),
        ("symlinks", symlinks::cases()),
        ("systemd", systemd::cases()),
        ("tuning", tuning::cases()),
        ("whole_chain", whole_chain::cases()),
        ("without_ipv6", without_ipv6::cases()),
    ];
    lab::main(suites)
}
