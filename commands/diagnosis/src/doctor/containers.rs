//! Lists the running containers for the `names` and `networks` checks, on nodes where the `names`
//! setting is on.

use std::io;
use std::net::IpAddr;

use cni::networks::DEFAULT;
use cni::runtime::{Conflist, Runtime, RuntimeConf};
use itertools::Itertools;
use local_node::client;
use netlink::Handle;
use netlink::netns::Netns;
use node_api::config::Config;
use node_api::socket::networks::ListedNetwork;
use node_host::runtime;
use serde::de::DeserializeOwned;

use super::context::wait_for;
use crate::inventory::Inventory;

/// A local container that uses the cluster's DNS names.
pub struct RunningContainer {
    pub name: String,
    pub netns: Netns,
    /// The first server in the container's resolv.conf.
    pub name_server: IpAddr,
}

impl RunningContainer {
    /// The names of the networks in `all` where the container has an address. Falls back to the
    /// default network.
    pub fn networks<'a>(&self, all: &'a [ListedNetwork]) -> Vec<&'a str> {
        // If we cannot enter the namespace, the `names` check's query also fails and reports the
        // error.
        let own = Handle::in_netns(&self.netns)
            .and_then(|mut handle| handle.addresses(None))
            .unwrap_or_default();
        let is_own = |address: &IpAddr| own.iter().any(|own| own.network.ip() == *address);
        let mut names = Vec::new();
        for network in all {
            let is_member = network
                .containers
                .iter()
                .flat_map(|container| &container.addresses)
                .any(is_own);
            if is_member {
                names.push(network.name.as_str());
            }
        }
        if names.is_empty() {
            names.push(DEFAULT);
        }
        names
    }
}

/// Lists Docker's containers, followed by other runtimes' containers. Returns `None` if there are
/// none, or if the `names` setting is off.
pub fn running_containers(config: &Config) -> Option<Vec<RunningContainer>> {
    if !config.names {
        return None;
    }
    // No container can start without a usable conflist. The `conflist` check reports if it is
    // missing.
    let list = Conflist::load(&config.conflist_path()).ok()?;
    let runtime = runtime::local();
    let mut containers = Vec::new();
    for (name, netns) in docker_driver::containers_with_names(&runtime, &list) {
        containers.push(RunningContainer {
            name,
            netns,
            name_server: docker_driver::RESOLVER,
        });
    }
    // The `leases` check reports this error.
    let mut handle = Handle::new().ok()?;
    let inventory = Inventory::read(&mut handle, config).ok()?;
    // The cache also has Docker's containers, which were added above, and one entry for each
    // interface of a container.
    let of_other_runtimes = runtime
        .attachments(&list.name)
        .into_iter()
        .filter(|conf| inventory.has_attachment(&conf.attachment))
        .filter(|conf| {
            !conf
                .attachment
                .container_id
                .starts_with(cni::identity::DOCKER_ID_PREFIX)
        })
        .unique_by(|conf| conf.netns.clone());
    for conf in of_other_runtimes {
        containers.extend(from_cache(&runtime, &list, conf));
    }
    (!containers.is_empty()).then_some(containers)
}

/// Looks up an attachment's container in the runtime's cached ADD result. Returns `None` if the
/// result lists no name server.
///
/// An error also gives `None`: the container has been deleted in the meantime, or its name server
/// is unknown, so there is nothing to test.
fn from_cache(runtime: &Runtime, list: &Conflist, conf: RuntimeConf) -> Option<RunningContainer> {
    let result = runtime.cached_result(list, &conf).ok().flatten()?;
    let netns = Netns::open(conf.netns.as_ref()?).ok()?;
    let name_server = result.dns.nameservers.first()?.parse().ok()?;
    Some(RunningContainer {
        name: runtime::pod_name(&conf).unwrap_or(conf.attachment.container_id),
        netns,
        name_server,
    })
}

/// Requests a JSON document from the daemon, and blocks until it arrives.
pub fn fetch<T: DeserializeOwned + Send>(config: &Config, path: &str) -> io::Result<T> {
    wait_for(client::get(&config.run_dir, path))?.map_err(io::Error::other)
}
