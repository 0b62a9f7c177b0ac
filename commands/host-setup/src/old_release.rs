//! Detects running containers that were connected by an unsupported older release. This release
//! does not understand the older release's kernel objects, so it must not be installed on such a
//! host.

use std::path::Path;

use cli_common::output::{Failure, Result};
use local_node::client;
use netlink::{Handle, Link};
use node_api::config::Config;
use node_api::release::{OLDEST_SUPPORTED, is_too_old};

use crate::location;
use crate::settings::Settings;

/// The prefix of the alias that Heddle gives to the host end of a container's veth pair.
const ALIAS_PREFIX: &str = "heddle/";

/// The error for a host that runs containers under an unsupported release. Holds that release's
/// version.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this host has Heddle {0} and running containers: upgrade it to {OLDEST_SUPPORTED} first, or stop its containers"
)]
pub struct TooOld(pub String);

/// Fails if the host has an unsupported release, and containers are running on Heddle's network.
pub async fn check_before_install(settings: &Settings) -> Result<()> {
    // An invalid configuration must not block the installation, because the new version may accept
    // it.
    let config = settings.load_optional().unwrap_or_default();
    let versions = [
        client::daemon_version(&config.run_dir).await.ok(),
        location::installed_binary().as_deref().and_then(version_of),
        plugins_version(),
    ];
    let mut versions = versions.into_iter().flatten();
    if let Some(version) = versions.find(|version| is_too_old(version))
        && has_containers(&config)?
    {
        return Err(Failure::new(format!("cannot install: {}", TooOld(version))));
    }
    Ok(())
}

/// The version of a Heddle binary. `None` if the binary is missing or damaged.
pub fn version_of(binary: &Path) -> Option<String> {
    installer::version_of(binary).ok()
}

/// The version of the installed plugins. `cargo install` replaces the `heddle` binary but not the
/// installed plugins. If the daemon is stopped too, only the plugins still show which release
/// connected the containers.
pub fn plugins_version() -> Option<String> {
    version_of(&location::installed_plugins().ok()?)
}

/// Whether a running container is connected to this host through Heddle.
pub fn has_containers(config: &Config) -> Result<bool> {
    let links = Handle::new()?.links()?;
    Ok(has_container_link(&links, &config.bridge))
}

/// Whether one of `links` is a container's veth device. A veth device disappears with its
/// container, so it is better evidence than a lease or an ifb device, which can be left behind.
fn has_container_link(links: &[Link], bridge_name: &str) -> bool {
    let bridge = links.iter().find(|link| link.name == bridge_name);
    let is_port = |link: &Link| bridge.is_some_and(|bridge| link.master == Some(bridge.index));
    let has_our_alias = |link: &Link| {
        let alias = link.alias.as_deref();
        alias.is_some_and(|alias| alias.starts_with(ALIAS_PREFIX))
    };
    links
        .iter()
        .filter(|link| link.kind.as_deref() == Some("veth"))
        .any(|link| is_port(link) || has_our_alias(link))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_veth_pairs_of_heddle_count_as_containers() {
        let bridge = Link {
            index: 2,
            name: "cni0".into(),
            ..Link::default()
        };
        let label = Some("heddle/web/c1/eth0");
        for (kind, master, alias, expected) in [
            ("veth", Some(2), None, true),
            ("veth", None, label, true),
            ("veth", Some(3), None, false),
            ("veth", None, None, false),
            ("ifb", None, label, false),
            ("vxlan", Some(2), None, false),
        ] {
            let link = Link {
                kind: Some(kind.into()),
                master,
                alias: alias.map(String::from),
                ..Link::default()
            };
            let found = has_container_link(&[bridge.clone(), link], "cni0");
            assert_eq!(found, expected, "{kind} {master:?} {alias:?}");
        }
    }
}
