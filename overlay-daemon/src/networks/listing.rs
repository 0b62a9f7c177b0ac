//! The networks of the cluster, for `heddle networks`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use cni::networks::Access;
use names::{NodeTable, Origin};
use node_api::socket::networks::{ListedContainer, ListedNetwork};

use crate::names::directory::Content;
use crate::names::residents::{self, Resident, Residents};
use crate::names::scope::ScopedName;

/// The containers of one network, by node and name.
type Containers<'a> = BTreeMap<(&'a str, String), ListedContainer>;

/// All networks with their containers, sorted by name.
pub(super) fn networks(directory: &Content) -> Vec<ListedNetwork> {
    let no_residents = Residents::new();
    let in_default_network = Resident::default();
    let mut networks: BTreeMap<&str, Containers> = BTreeMap::new();
    for (node, entry) in directory.index.entries() {
        let residents = directory
            .residents()
            .get(node)
            .map_or(&no_residents, Arc::as_ref);
        let lists = residents::lists(residents);
        for (address, name) in container_names(entry, residents) {
            let resident = residents.get(&address).unwrap_or(&in_default_network);
            for (network, access) in resident.attached.iter() {
                let containers = networks.entry(network).or_default();
                let container =
                    containers
                        .entry((node, name.clone()))
                        .or_insert_with(|| ListedContainer {
                            name: name.clone(),
                            node: node.to_owned(),
                            addresses: Vec::new(),
                            ports: resident
                                .attached
                                .ports(network)
                                .and(lists.get(network).copied())
                                .map(|list| {
                                    list.ranges().iter().map(ToString::to_string).collect()
                                }),
                            internal: access == Access::Internal,
                        });
                container.addresses.push(address);
            }
        }
    }
    networks
        .into_iter()
        .map(|(name, containers)| ListedNetwork {
            name: name.to_owned(),
            containers: containers.into_values().collect(),
        })
        .collect()
}

/// The addresses to list for a node, each with its container's name. An unnamed resident goes by
/// its address.
fn container_names(entry: &NodeTable, residents: &Residents) -> BTreeMap<IpAddr, String> {
    let mut names = BTreeMap::new();
    for record in entry.records() {
        if record.origin == Origin::Container
            && let Some(scoped) = ScopedName::parse(record.name)
        {
            names.insert(record.address, scoped.name.to_owned());
        }
    }
    // Only one family is listed, so that a container without a name gets one row.
    let has_only_ipv6 = entry.cidrs.iter().all(|cidr| cidr.is_ipv6());
    for address in residents.keys() {
        if address.is_ipv4() || has_only_ipv6 {
            names.entry(*address).or_insert_with(|| address.to_string());
        }
    }
    names
}
