//! The files in which a node stores how it reaches its peers, so that a reboot changes no path.
use std::fs;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, NODES};
use lab::{Result, Trust};
use serde_json::Value;

use super::record::programs_and_release;
use super::release::Release;
use super::testbed::{CONFIG, wait_for_file};
use crate::defaults::reachability::filter_direct_paths;

/// The folder in a recording, with the files of n1.
const RECORDING: &str = "paths";
/// The file that a recording has at its top if the release marks a node that runs WireGuard.
const MARKER: &str = "wireguard-in-use";
const N2_IPV4: &str = "192.0.1.12";
const N3_IPV6: &str = "fd00:2::13";

/// n1's direct path to n2 is filtered, and only IPv6 connects it to n3. It then stops trusting n3's
/// IPv6 address. n3 has no WireGuard key, so the pair keeps waiting for its first handshake.
pub fn record() -> Result {
    let (programs, release) = programs_and_release()?;
    let mut cluster = static_cluster()?;
    filter_direct_paths(&cluster)?;
    let rules = "type filter hook forward priority 0; ip daddr 192.0.2.13 drop";
    let no_ipv4 = format!("nft 'table ip sites {{ chain forward {{ {rules}; }}; }}'");
    sh(cluster.fabric.space(), &no_ipv4)?;
    for member in &cluster.members {
        programs.install(member)?;
    }
    cluster.start()?;
    let n1 = &mut cluster.members[0];
    wait_for_file(n1, "filtered-paths.json", N2_IPV4)?;
    wait_for_file(n1, "fallbacks.json", N3_IPV6)?;

    n1.stop(false)?;
    n1.node.space().set_trust(Trust::AsConfigured);
    let script = format!(r#"echo 'trusted_networks = ["192.0.0.0/16", "fd00:1::/64"]' >>{CONFIG}"#);
    sh(n1.node.space(), &script)?;
    n1.start()?;
    wait_for_file(n1, "untrusted-peers.json", N3_IPV6)?;
    n1.stop(false)?;
    release.record_files(RECORDING, &n1.node)
}

/// No peer runs, so the node can only know the paths from its files.
pub fn paths_and_pending_encryption_are_loaded() -> Result {
    Release::each_with(RECORDING, |release| {
        let mut cluster = static_cluster()?;
        let n1 = &mut cluster.members[0];
        n1.node.space().set_trust(Trust::AsConfigured);
        release.restore(RECORDING, &n1.node)?;
        n1.start()?;
        let has_paths = |status: &Value| status["peers"]["n2"]["path"].is_string();
        let peers = n1.wait_for("the paths", has_paths)?["peers"].take();
        ensure!(peers["n2"]["path"] == "vxlan", "{peers:#}");
        ensure!(peers["n3"]["endpoint"] == N3_IPV6, "{peers:#}");
        ensure!(peers["n3"]["pending_encryption"].is_string(), "{peers:#}");
        Ok(())
    })
}

/// The node trusts all its peers, so only the marker makes it start WireGuard.
pub fn node_that_ran_wireguard_starts_it_again() -> Result {
    Release::each_with(MARKER, |release| {
        let mut cluster = static_cluster()?;
        let n1 = &mut cluster.members[0];
        let content = release.text(MARKER)?;
        n1.node.run(|| {
            fs::create_dir_all("/var/lib/heddle")?;
            fs::write(format!("/var/lib/heddle/{MARKER}"), content)
        })?;
        n1.start()?;
        n1.wait_for("WireGuard", |status| status["encryption"].is_object())
            .map(drop)
    })
}

fn static_cluster() -> Result<Cluster> {
    let cluster = Cluster::new("membership = \"static\"")?;
    cluster.write_nodes(&NODES)?;
    Ok(cluster)
}
