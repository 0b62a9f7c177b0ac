//! The networks of the cluster, for `heddle networks`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cni::networks::Access;
use names::Origin;
use node_api::socket::networks::{ListedContainer, ListedNetwork};

use crate::names::directory::Content;
use crate::names::members::{Member, Members};
use crate::names::scope::ScopedName;

pub(super) fn networks(directory: &Content) -> Vec<ListedNetwork> {
    let (no_members, ordinary) = (Members::new().into(), Member::default());
    let mut networks: BTreeMap<&str, BTreeMap<(&str, String), ListedContainer>> = BTreeMap::new();
    for (node, entry) in directory.index.entries() {
        let members = directory.members().get(node).unwrap_or(&no_members);
        let first_names = entry
            .records()
            .filter(|record| record.origin == Origin::Container);
        let names: BTreeMap<IpAddr, &str> = first_names
            .filter_map(|record| Some((record.address, ScopedName::parse(record.name)?.name)))
            .collect();
        // One row for a container without a name.
        let is_listed =
            |address: &&IpAddr| address.is_ipv4() || entry.cidrs.iter().all(|cidr| cidr.is_ipv6());
        for address in BTreeSet::from_iter(members.keys().filter(is_listed).chain(names.keys())) {
            let name = names
                .get(address)
                .map_or_else(|| address.to_string(), |name| (*name).to_owned());
            for (network, access) in members.get(address).unwrap_or(&ordinary).attached.iter() {
                let new = || ListedContainer {
                    name: name.clone(),
                    node: node.to_owned(),
                    addresses: Vec::new(),
                    internal: access == Access::Internal,
                };
                networks
                    .entry(network)
                    .or_default()
                    .entry((node, name.clone()))
                    .or_insert_with(new)
                    .addresses
                    .push(*address);
            }
        }
    }
    let listed = networks
        .into_iter()
        .map(|(name, containers)| ListedNetwork {
            name: name.to_owned(),
            containers: containers.into_values().collect(),
        });
    listed.collect()
}
