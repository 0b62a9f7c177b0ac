//! The setting `prefer_ipv4`. Debian's BusyBox uses glibc, and tries only the first address.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use lab::docker::{IMAGE, Release};
use lab::inspect::sh;
use lab::probe::{TcpEcho, exchange};
use lab::{Result, wait};

use super::site::{Resolver, Site};
use crate::host::preference::set_preference;

const FETCH: &str = "busybox wget -qO- http://app/hostname";

pub fn current_docker_prefers_ipv4() -> Result {
    let site = site_with_app(Release::Current)?;
    // From version 28 on, the container's program waits for the driver.
    for options in ["", "--publish 81", "--network bridged"] {
        let words = format!("run --rm --network heddle {options} {IMAGE} {FETCH}");
        site.docker.run(&words).context(options)?;
    }
    site.ipv6_works_beside_other_networks()
}

pub fn debian_docker_prefers_ipv4() -> Result {
    site_with_app(Release::Debians)?.ipv6_works_beside_other_networks()
}

/// The server `app` listens only on IPv4. It has started before the setting, and so is unaffected.
fn site_with_app(release: Release) -> Result<Site> {
    let site = Site::new(release, Resolver::Remote)?;
    let server = "busybox httpd -f -h /etc -p 0.0.0.0:80";
    for words in [
        "network create --ipv6 --subnet fd99::/64 bridged",
        "network create --ipv6 -d heddle --ipam-driver heddle back",
        &format!("run -d --name app --network heddle {IMAGE} {server}"),
    ] {
        site.docker.run(words)?;
    }
    set_preference(site.local(), true)?;
    site.docker.run("network connect bridged app")?;
    site.docker.run("network disconnect bridged app")?;
    assert_eq!(site.deprecated_addresses("app")?, 0);
    Ok(site)
}

impl Site {
    fn ipv6_works_beside_other_networks(&self) -> Result {
        self.start("--name client --publish 8080:80")?;
        wait::until(wait::TIMEOUT, "the page of app", || {
            self.docker.run(&format!("exec client {FETCH}"))
        })?;
        let client = self.docker.network_of("client")?;
        let remote = self.remote.pod.space();
        let _servers = (
            TcpEcho::start(remote, "[::]:80".parse()?)?,
            TcpEcho::start(&client, "[::]:80".parse()?)?,
        );
        let outgoing = (&client, SocketAddr::new(self.remote.addresses[1], 80));
        let other_host = self.cluster.members[1].node.space();
        let published = (other_host, "[fd00:1::11]:8080".parse()?);
        for network in ["back", "bridged"] {
            self.docker
                .run(&format!("network connect {network} client"))?;
            wait::until(wait::TIMEOUT, network, || {
                ensure!(self.deprecated_addresses("client")? == 2);
                for (from, to) in [outgoing, published] {
                    exchange(from, to, b"hello").context(to)?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn deprecated_addresses(&self, container: &str) -> Result<usize> {
        let inside = self.docker.network_of(container)?;
        let listed = sh(&inside, "ip -6 -oneline address show deprecated")?;
        Ok(listed.lines().count())
    }
}
