//! Containers that delete their default routes, as VPN images do.

use anyhow::ensure;
use lab::docker::IMAGE;
use lab::inspect::sh;
use lab::{Result, wait};

use super::site::Site;
use crate::docker::networks::CREATE;

pub fn deleted_default_routes_stay_deleted() -> Result {
    let site = Site::new(1)?;
    let docker = &site.hosts[0].docker;
    docker.run(&format!("{CREATE} without-ipv6"))?;
    docker.run("network create plain")?;
    // The driver lists a name only after it has read the container and set its routes.
    let rename = |old: &str, new: &str| {
        docker.run(&format!("rename {old} {new}"))?;
        wait::until(wait::TIMEOUT, new, || {
            ensure!(site.cluster.members[0].heddle("pods").ok()?.contains(new));
            Ok(())
        })
    };
    for (first, families) in [
        ("heddle", "-4 -6"),
        ("without-ipv6", "-4 -6"),
        ("plain", "-4"),
    ] {
        docker.run(&format!(
            "run -d --name box --expose 80 --network {first} {IMAGE} sleep 600"
        ))?;
        if first != "heddle" {
            docker.run("network connect heddle box")?;
        }
        let inside = docker.network_of("box")?;
        let ip = |words| {
            sh(
                &inside,
                &format!("for family in {families}; do ip $family {words}; done"),
            )
        };
        rename("box", "routed")?;
        ip("route delete default")?;
        rename("routed", "confined")?;
        assert_eq!(ip("route show default")?, "", "{first}");
        docker.run("rm -f confined")?;
    }
    Ok(())
}
