//! The direct path between two hosts behind NAT, which they have found with the help of a relay.
//! Both cases require WireGuard.
use anyhow::{Context, ensure};
use lab::nat::Nat;
use lab::overlay::{Internet, wait_for_route};
use lab::{Result, wait};
use serde_json::Value;

use super::record::programs_and_release;
use super::release::Release;
use super::testbed::{TIMEOUT, read_text};

/// The folder in a recording, with the files of the host `a`.
const RECORDING: &str = "relay";
const PATHS: &str = "/var/lib/heddle/paths.json";

pub fn record() -> Result {
    let (programs, release) = programs_and_release()?;
    let internet = Internet::new()?;
    let mut server = internet.server("server", 11)?;
    let (mut a, _site_of_a) = internet.home("a", 10, Nat::Preserving)?;
    let (mut b, _site_of_b) = internet.home("b", 20, Nat::Preserving)?;
    for member in [&server, &a, &b] {
        programs.install(member)?;
    }
    server.init("--encrypt")?;
    a.join(&server)?;
    b.join(&server)?;
    wait_for_route(&a, &b, &[])?;
    wait::until(TIMEOUT, "stored path", || {
        direct_endpoint(&read_text(&a, PATHS)?)
    })?;
    a.stop(false)?;
    release.record_files(RECORDING, &a.node)
}

/// Neither the relay nor the peer runs. Without the file, the host would know no address of its
/// hidden peer.
pub fn direct_paths_stored_by_releases_are_loaded() -> Result {
    Release::each_with(RECORDING, |release| {
        let internet = Internet::new()?;
        let (mut a, _site) = internet.home("a", 10, Nat::Preserving)?;
        release.restore(RECORDING, &a.node)?;
        let endpoint = direct_endpoint(&read_text(&a, PATHS)?)?;
        a.start()?;
        wait::until(TIMEOUT, "recorded endpoint on the tunnel", || {
            let endpoints = a.node.run(tunnel_endpoints)?;
            ensure!(endpoints.contains(&endpoint), "{endpoints:?}");
            Ok(())
        })
        .with_context(|| a.log())
    })
}

/// The endpoint of the peer that is not relayed, according to the content of [`PATHS`].
fn direct_endpoint(paths: &str) -> Result<String> {
    let by_peer: serde_json::Map<String, Value> = serde_json::from_str(paths)?;
    by_peer
        .values()
        .map(|path| &path["detour"])
        .filter(|detour| detour["is_relayed"] == false)
        .find_map(|detour| detour["endpoint"].as_str())
        .map(str::to_owned)
        .with_context(|| format!("no direct path in {paths}"))
}

fn tunnel_endpoints() -> Result<Vec<String>> {
    let link = netlink::Handle::new()?.link(node_api::names::TUNNEL)?;
    let index = link.context("no tunnel")?.index;
    let device = netlink::wireguard::Handle::new()?.device(index)?;
    let peers = device.context("no device of WireGuard")?.peers;
    let endpoints = peers.into_values().filter_map(|peer| peer.endpoint);
    Ok(endpoints.map(|endpoint| endpoint.to_string()).collect())
}
