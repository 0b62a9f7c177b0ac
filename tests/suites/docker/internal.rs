//! An internal container of Docker 20.10, which forwards its queries to systemd-resolved from the
//! host's namespace.

use anyhow::ensure;
use lab::docker::{IMAGE, Release};
use lab::inspect::{ruleset, sh};
use lab::{Result, Space, wait};

use super::networks::CREATE;
use super::site::{Resolver, SERVER, Site};

pub fn debian_docker_resolves_no_outside_name() -> Result {
    let mut site = Site::new(Release::Debians, Resolver::Resolved)?;
    for words in [
        format!("{CREATE} --internal back"),
        format!("{CREATE} front"),
        format!("run -d --name db --network back {IMAGE} sleep 600"),
        format!(
            "run -d --name chosen --network back --dns {} {IMAGE} sleep 600",
            SERVER.0
        ),
    ] {
        site.docker.run(&words)?;
    }
    let db = site.docker.network_of("db")?;
    wait::until(wait::TIMEOUT, "rules in the container", || {
        sh(&db, "nft list table inet heddle_internal")
    })?;
    assert_eq!(successful_ways(&db)?, [""; 0]);
    assert_eq!(
        successful_ways(&site.docker.network_of("chosen")?)?,
        [""; 0]
    );
    assert_eq!(site.resolve("db", "chosen")?.len(), 1);

    // The control: with a further network, the same ways lead outside.
    site.docker.run("network connect front db")?;
    wait::until(wait::TIMEOUT, "outside names", || {
        let ways = successful_ways(&db)?;
        ensure!(ways == ["udp", "tcp", "port"], "{ways:?}");
        Ok(())
    })?;
    site.docker.run("network disconnect front db")?;
    wait::until(wait::TIMEOUT, "end of outside names", || {
        ensure!(successful_ways(&db)?.is_empty());
        Ok(())
    })?;

    let member = &mut site.cluster.members[0];
    let host = member.node.space().clone();
    member.stop(false)?;
    sh(
        &host,
        "sed -i 's/^names = true/names = false/' /etc/heddle/heddle.toml",
    )?;
    member.start()?;
    wait::until(wait::TIMEOUT, "end of the redirection", || {
        ensure!(!ruleset(&host)?.contains("heddle_dns"));
        Ok(())
    })?;
    assert_eq!(successful_ways(&db)?, [""; 0]);
    Ok(())
}

/// The ways in which Docker's resolver gives a container the address of an outside name.
fn successful_ways(container: &Space) -> Result<Vec<&'static str>> {
    let real_port = "$(ss -Hlun src 127.0.0.11 | grep -o '11:[0-9]*' | cut -d : -f 2)";
    let mut ways = Vec::new();
    for (way, options) in [
        ("udp", "+notcp"),
        ("tcp", "+tcp"),
        ("port", &format!("-p {real_port}")),
    ] {
        let dig = format!("dig @127.0.0.11 +short +time=2 +tries=1 {options} example.com || true");
        if sh(container, &dig)?.contains(&SERVER.1.to_string()) {
            ways.push(way);
        }
    }
    Ok(ways)
}
