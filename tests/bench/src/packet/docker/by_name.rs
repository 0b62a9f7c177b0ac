//! The section `docker_by_name`: a glibc client that connects by name in the network `heddle`,
//! compared with one that uses the IPv4 address. The lookup itself is not measured.
use std::net::IpAddr;

use anyhow::Context;
use lab::inspect::sh;
use lab::{Result, Space, wait};
use netlink::nft::IpFamily::Ipv4;

use super::hosts::{DEFAULT_NETWORK, Hosts, Routing};
use super::{BETWEEN_HOSTS, WITHIN_HOST, WORKS, missing};
use crate::packet::{TestPath, turns};
use crate::row::Findings;

pub fn run() -> Result<Findings> {
    if let Some(why) = missing() {
        return Ok(Findings::skipped(format!("docker_by_name: {why}")));
    }
    let hosts = Hosts::with_heddle(DEFAULT_NETWORK, Routing::Auto)?;
    let mut findings = Findings::default();
    for (way, server) in [(WITHIN_HOST, "near"), (BETWEEN_HOSTS, "far")] {
        let by_address = hosts.path("the IPv4 address", &way, Ipv4)?;
        let by_name = TestPath {
            name: "by name",
            address: first_address(&by_address.from, server)?,
            ..by_address.clone()
        };
        let entry = way.entry("name", "default network, glibc by name", by_name);
        let rows = turns::compare(&by_address, &[entry], &WORKS)?;
        findings.rows.extend(rows);
    }
    Ok(findings)
}

/// The first result of glibc's `getaddrinfo` with the container's resolver, once the name has an
/// address of each family.
fn first_address(container: &Space, name: &str) -> Result<IpAddr> {
    let script = format!(
        "echo nameserver 127.0.0.11 >/run/container-resolv.conf
         unshare --mount sh -ec 'mount --bind /run/container-resolv.conf /etc/resolv.conf
                                 getent ahosts {name}.'"
    );
    wait::until(wait::TIMEOUT, name, || {
        let output = sh(container, &script)?;
        let results = output.lines().filter(|line| line.contains("STREAM"));
        let addresses: Vec<_> = results.filter_map(|line| line.split(' ').next()).collect();
        let [first, _] = addresses.try_into().ok().context(output.clone())?;
        Ok(first.parse()?)
    })
}
