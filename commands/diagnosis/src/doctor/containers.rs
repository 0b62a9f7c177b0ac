//! The running containers of a node with `names`.

use std::io;
use std::net::IpAddr;

use cni::networks::DEFAULT;
use cni::runtime::Conflist;
use itertools::Itertools;
use netlink::Handle;
use netlink::netns::Netns;
use node_api::config::Config;
use node_api::socket::networks::ListedNetwork;
use node_host::runtime;
use serde::de::DeserializeOwned;

use super::context::wait_for;
use crate::client;
use crate::inventory::Inventory;

pub struct Client {
    pub name: String,
    pub netns: Netns,
    /// The server in its resolv.conf.
    pub server: IpAddr,
}

impl Client {
    /// Those of `all` networks in which it has an address.
    pub fn networks<'a>(&self, all: &'a [ListedNetwork]) -> Vec<&'a str> {
        let own = Handle::in_netns(&self.netns)
            .and_then(|mut handle| handle.addresses(None))
            .unwrap_or_default();
        let is_member = |network: &&ListedNetwork| {
            let mut addresses = network
                .containers
                .iter()
                .flat_map(|container| &container.addresses);
            addresses.any(|address| own.iter().any(|own| own.network.ip() == *address))
        };
        let names: Vec<&str> = all
            .iter()
            .filter(is_member)
            .map(|network| network.name.as_str())
            .collect();
        if names.is_empty() {
            vec![DEFAULT]
        } else {
            names
        }
    }
}

/// `None` if there are none.
pub fn clients(config: &Config) -> Option<Vec<Client>> {
    let list = &Conflist::load(&config.conflist_path())
        .ok()
        .filter(|_| config.names)?;
    let runtime = &runtime::local();
    let of_docker = docker_driver::containers_with_names(runtime, list).into_iter();
    let of_docker = of_docker.map(|(name, netns)| Client {
        name,
        netns,
        server: docker_driver::RESOLVER,
    });
    // The check `leases` reports a failure.
    let inventory = Inventory::read(&mut Handle::new().ok()?, config).ok()?;
    let others = runtime.attachments(&list.name).into_iter();
    let others = others.filter(|conf| inventory.has_attachment(&conf.attachment));
    let others = others.filter(|conf| {
        !conf
            .attachment
            .container_id
            .starts_with(docker_driver::ID_PREFIX)
    });
    let others = others
        .unique_by(|conf| conf.netns.clone())
        .filter_map(|conf| {
            let result = runtime.cached_result(list, &conf).ok()??;
            Some(Client {
                netns: Netns::open(conf.netns.as_ref()?).ok()?,
                server: result.dns.nameservers.first()?.parse().ok()?,
                name: runtime::pod_name(&conf).unwrap_or(conf.attachment.container_id),
            })
        });
    Some(of_docker.chain(others).collect_vec()).filter(|all| !all.is_empty())
}

/// A document of the daemon.
pub fn fetch<T: DeserializeOwned + Send>(config: &Config, path: &str) -> io::Result<T> {
    wait_for(client::get(&config.run_dir, path))?.map_err(io::Error::other)
}
