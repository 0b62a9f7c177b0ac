//! Finds the local containers that Docker may return for a name, although Heddle would prefer another
//! container with that name: one that shares more networks with the client.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use cni::networks::DEFAULT;
use itertools::Itertools;
use node_api::socket::names::ListedName;
use node_api::socket::networks::ListedNetwork;

/// A container's node and name.
type Id<'a> = (&'a str, &'a str);

pub struct Namesakes<'a> {
    node: &'a str,
    networks: HashMap<Id<'a>, BTreeSet<&'a str>>,
    /// The short names that several containers have.
    names: BTreeMap<&'a str, Vec<Bearer<'a>>>,
}

/// A container that has a name in one network.
struct Bearer<'a> {
    id: Id<'a>,
    network: &'a str,
    address: IpAddr,
}

pub struct Namesake<'a> {
    pub name: &'a str,
    pub container: &'a str,
    pub address: IpAddr,
    /// The container that the client probably means.
    pub closer: &'a str,
}

impl<'a> Namesakes<'a> {
    pub fn new(node: &'a str, records: &'a [ListedName], listed: &'a [ListedNetwork]) -> Self {
        let mut networks = HashMap::<_, BTreeSet<_>>::new();
        let mut owners = HashMap::new();
        for network in listed {
            for container in &network.containers {
                let id = (container.node.as_str(), container.name.as_str());
                networks
                    .entry(id)
                    .or_default()
                    .insert(network.name.as_str());
                owners.extend(container.addresses.iter().map(|address| (*address, id)));
            }
        }
        let mut names = BTreeMap::<_, Vec<_>>::new();
        for record in records {
            let (name, network) = match record.network {
                Some(_) => record.name.rsplit_once('.').unwrap_or_default(),
                None => (record.name.as_str(), DEFAULT),
            };
            let address = record.address;
            let bearer = owners.get(&address).map(|&id| Bearer {
                id,
                network,
                address,
            });
            names.entry(name).or_default().extend(bearer);
        }
        names.retain(|_, bearers| !bearers.iter().map(|it| it.id).all_equal());
        Self {
            node,
            networks,
            names,
        }
    }

    /// The namesakes that could mislead the local container `client`. Its own names don't count.
    pub fn of(&self, client: &str) -> impl Iterator<Item = Namesake<'a>> {
        let client = client.to_ascii_lowercase();
        let own = self
            .networks
            .get(&(self.node, client.as_str()))
            .cloned()
            .unwrap_or_default();
        let mut found = Vec::new();
        for (name, bearers) in &self.names {
            let visible = bearers
                .iter()
                .filter(|it| own.contains(it.network) && it.id != (self.node, &client));
            let shared = visible
                .map(|it| (it, &self.networks[&it.id] & &own))
                .collect_vec();
            let widest = shared
                .iter()
                .unique_by(|(_, networks)| networks)
                .collect_vec();
            for (local, networks) in shared.iter().filter(|(it, _)| it.id.0 == self.node) {
                let closer = widest
                    .iter()
                    .find(|(_, other)| other != networks && other.is_superset(networks));
                found.extend(closer.map(|(closer, _)| {
                    (
                        local.network,
                        Namesake {
                            name,
                            container: local.id.1,
                            address: local.address,
                            closer: closer.id.1,
                        },
                    )
                }));
            }
        }
        // Docker returns all local containers of one network, so one of them stands for the others.
        found
            .into_iter()
            .unique_by(|(network, it)| (*network, it.name))
            .map(|(_, it)| it)
    }
}

#[cfg(test)]
mod tests {
    use node_api::socket::names::{NameOrigin, NameState};
    use node_api::socket::networks::ListedContainer;

    use super::*;

    #[test]
    fn only_a_local_namesake_with_fewer_networks_can_mislead() {
        let (mut records, mut listed) = (Vec::new(), Vec::new());
        for (node, project, service) in [
            ("n1", "a", "web"),
            ("n2", "a", "api"),
            ("n1", "b", "api"),
            ("n1", "b", "web"),
        ] {
            for network in [project, "public"] {
                let address = IpAddr::from([10, 32, 0, records.len() as u8]);
                records.push(ListedName {
                    name: format!("{service}.{network}"),
                    network: Some(network.to_owned()),
                    address,
                    node: node.to_owned(),
                    origin: NameOrigin::Alias,
                    state: NameState::Active,
                });
                let container = ListedContainer {
                    name: format!("{project}-{service}"),
                    node: node.to_owned(),
                    addresses: vec![address],
                    internal: false,
                    ports: None,
                };
                listed.push(ListedNetwork {
                    name: network.to_owned(),
                    containers: vec![container],
                });
            }
        }
        let namesakes = Namesakes::new("n1", &records, &listed);
        let of = |client| {
            namesakes
                .of(client)
                .map(|it| (it.name, it.container, it.closer))
                .collect_vec()
        };
        assert_eq!(of("a-web"), [("api", "b-api", "a-api")]);
        assert_eq!(of("b-web"), []);
    }
}
