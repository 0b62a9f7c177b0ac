//! A network `docker_gwbridge` that the administrator has created.

use anyhow::ensure;
use lab::docker::IMAGE;
use lab::probe::{TcpEcho, exchange};
use lab::{Result, wait};

use super::site::Site;

/// Its link is called `br-ID`, and it has IPv6.
pub fn published_ports_work_with_a_user_created_gwbridge() -> Result {
    let site = Site::new(1)?;
    let host = &site.hosts[0];
    let docker = &host.docker;
    // The driver creates a missing network, and may be faster.
    wait::until(wait::TIMEOUT, "the network", || {
        docker.run("network rm -f docker_gwbridge")?;
        docker.run("network create --ipv6 --subnet fd00:99::/64 docker_gwbridge")
    })?;
    docker.run(&format!(
        "run -d --name web -p 8080:80 --network heddle {IMAGE} sleep 600"
    ))?;
    let _server = TcpEcho::start(&docker.network_of("web")?, "[::]:80".parse()?)?;
    // The driver lists the new name after it has read the container again.
    docker.run("rename web renamed")?;
    wait::until(wait::TIMEOUT, "the name", || {
        let pods = site.cluster.members[0].heddle("pods").ok()?;
        ensure!(pods.contains("renamed"), "{pods}");
        Ok(())
    })?;
    for address in &host.addresses {
        exchange(site.router(), (*address, 8080).into(), b"hello")?;
    }
    for address in ["127.0.0.1:8080", "[::1]:8080"] {
        exchange(&host.space, address.parse()?, b"hello")?;
    }
    Ok(())
}
