//! Looks up a container by any identifier that commands print: its name or alias (with or without
//! network and domain), its id, its interface, or an address.

use std::net::IpAddr;

use cni::networks::DEFAULT;
use itertools::Itertools;
use local_node::client;
use node_api::config::Config;
use node_api::socket::names::{ListedName, NameOrigin, NameState, PATH};

use crate::pods::{Pod, docker_leases, pods};

/// Container id prefixes shorter than this are too ambiguous.
pub(crate) const MIN_ID_PREFIX: usize = 6;

/// A name without a network suffix matches more than one container.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("several networks have the name {name:?}: write one of {candidates}")]
pub struct Ambiguous {
    name: String,
    candidates: String,
}

/// This node's pods, and the DNS names of the containers on all nodes.
#[derive(Debug)]
pub struct Directory {
    pods: Vec<Pod>,
    docker_leases: Vec<Pod>,
    names: Vec<ListedName>,
    /// The names' DNS domain, without leading or trailing dots.
    domain: String,
}

impl Directory {
    /// Reads the pods from this node and the names from its daemon. The daemon may be stopped or
    /// serve no names, so whichever part cannot be read is left empty. The other part and plain
    /// addresses then still work.
    pub async fn read(config: &Config) -> Self {
        Self {
            // The `leases` check in `heddle doctor` reports why the pods cannot be read.
            pods: pods(config).unwrap_or_default(),
            docker_leases: docker_leases(&config.network),
            names: client::get(&config.run_dir, PATH).await.unwrap_or_default(),
            domain: config.names_domain.clone(),
        }
    }

    /// Resolves `text` to addresses, IPv4 first. The result is empty if `text` is unknown.
    ///
    /// # Errors
    /// Fails if `text` is ambiguous without a network suffix.
    pub fn addresses(&self, text: &str) -> Result<Vec<IpAddr>, Ambiguous> {
        if let Ok(address) = text.parse() {
            return Ok(vec![address]);
        }
        if let Some(pod) = self.pods.iter().find(|pod| is_called(pod, text)) {
            return Ok(pod.addresses.clone());
        }
        let name = self.relative_name(text);
        let exact = self.addresses_of_record(&name);
        if !exact.is_empty() {
            return Ok(exact);
        }
        // The user may have left out the network of `NAME.NETWORK`.
        let records = self
            .names
            .iter()
            .filter(|listed| without_network(listed) == name)
            .map(|listed| &listed.name)
            .sorted()
            .dedup()
            .collect_vec();
        // Records with the same addresses belong to the same container.
        let mut containers = records
            .iter()
            .map(|record| self.addresses_of_record(record))
            .unique()
            .collect_vec();
        if containers.len() > 1 {
            return Err(Ambiguous {
                name: text.to_owned(),
                candidates: records.iter().join(", "),
            });
        }
        Ok(containers.pop().unwrap_or_default())
    }

    /// Resolves the name `text` as the local container `client` would, within the client's
    /// networks. The client matters only if the name exists in several networks, so the result is
    /// empty for any other name.
    pub fn addresses_for(&self, client: &str, text: &str) -> Vec<IpAddr> {
        let networks = self.networks_of(client);
        let name = self.relative_name(text);
        let (visible, hidden): (Vec<_>, Vec<_>) = self
            .names
            .iter()
            .filter(|listed| without_network(listed) == name && listed.state != NameState::Removed)
            .partition(|listed| networks.contains(&network_of(listed)));
        let is_in_several = !hidden.is_empty() || !visible.iter().map(|it| &it.name).all_equal();
        let visible = visible.iter().filter(|_| is_in_several);
        visible.map(|listed| listed.address).sorted().collect()
    }

    /// The networks in which the container has a DNS name.
    pub fn networks_of(&self, container: &str) -> Vec<&str> {
        let local = self.pods.iter().filter(|pod| is_called(pod, container));
        let mut addresses = local.flat_map(|pod| pod.addresses.clone()).collect_vec();
        if addresses.is_empty() {
            addresses = self.addresses(container).unwrap_or_default();
        }
        let own = self
            .names
            .iter()
            .filter(|it| addresses.contains(&it.address));
        own.map(network_of).unique().collect()
    }

    /// Whether any container in the cluster has a DNS name in this network.
    pub fn has_network(&self, network: &str) -> bool {
        let mut networks = self.names.iter().map(network_of);
        networks.any(|known| known.eq_ignore_ascii_case(network))
    }

    /// Finds the network in which the name `text` resolves to `address`, and returns all addresses
    /// of the name in that network.
    pub fn addresses_beside(&self, text: &str, address: IpAddr) -> Option<Vec<IpAddr>> {
        let name = self.relative_name(text);
        let is_meant = |it: &&ListedName| it.address == address && has_name(it, &name);
        let listed = self.names.iter().find(is_meant)?;
        listed
            .network
            .is_some()
            .then(|| self.addresses_of_record(&listed.name))
    }

    /// The DNS records that assign `name` to `container`, in any of its networks.
    ///
    /// # Errors
    /// Fails if `container` is ambiguous, as in [`Self::addresses`].
    pub fn records(&self, name: &str, container: &str) -> Result<Vec<&ListedName>, Ambiguous> {
        // For a Docker container, search all its leased addresses, because a DNS record may point
        // to an address that the container has leased but does not use.
        let mut addresses = self
            .docker_leases
            .iter()
            .filter(|endpoint| is_called(endpoint, container))
            .flat_map(|endpoint| endpoint.addresses.clone())
            .collect_vec();
        if addresses.is_empty() {
            addresses = self.addresses(container)?;
        }
        let name = self.relative_name(name);
        let records = self
            .names
            .iter()
            .filter(|listed| addresses.contains(&listed.address) && has_name(listed, &name));
        Ok(records.collect())
    }

    /// The name that flows and policies use for the container. If `text` is unknown, it is returned
    /// unchanged.
    ///
    /// # Errors
    /// Fails if `text` is ambiguous, as in [`Self::addresses`].
    pub fn container_name(&self, text: &str) -> Result<String, Ambiguous> {
        // DNS names are lowercase, whereas flows keep the runtime's spelling, so return the name as
        // the user typed it.
        let is_main_name = self
            .main_names()
            .any(|listed| without_network(listed).eq_ignore_ascii_case(text));
        if is_main_name {
            return Ok(text.to_owned());
        }
        let addresses = self.addresses(text)?;
        let name_of_local_pod = self
            .pods
            .iter()
            .find(|pod| pod.addresses.iter().any(|own| addresses.contains(own)))
            .and_then(|pod| pod.name.as_deref());
        let name_in_dns = self
            .main_names()
            .find(|listed| addresses.contains(&listed.address))
            .map(without_network);
        Ok(name_of_local_pod.or(name_in_dns).unwrap_or(text).to_owned())
    }

    /// Lowercases a name and strips the domain.
    fn relative_name(&self, text: &str) -> String {
        let typed = text.trim_end_matches('.').to_ascii_lowercase();
        let relative = typed.strip_suffix(&format!(".{}", self.domain));
        relative.unwrap_or(&typed).to_owned()
    }

    /// The records with the containers' own names, as opposed to aliases and names that the
    /// operator has added.
    fn main_names(&self) -> impl Iterator<Item = &ListedName> {
        self.names
            .iter()
            .filter(|listed| listed.origin == NameOrigin::Container)
    }

    /// The addresses for a DNS name (given without the domain), IPv4 first.
    fn addresses_of_record(&self, name: &str) -> Vec<IpAddr> {
        let records = self.names.iter().filter(|listed| listed.name == name);
        records.map(|listed| listed.address).sorted().collect()
    }
}

/// Whether `text` is the pod's name, its host interface's name, or a prefix of its container id.
fn is_called(pod: &Pod, text: &str) -> bool {
    let is_id = text.len() >= MIN_ID_PREFIX && pod.container.starts_with(text);
    is_id || pod.name.as_deref() == Some(text) || pod.interface.as_deref() == Some(text)
}

/// Whether the record is `name` or `name.NETWORK`.
fn has_name(listed: &ListedName, name: &str) -> bool {
    // The daemon doesn't report the network of a removed record.
    let may_have_network = listed.network.is_some() || listed.state == NameState::Removed;
    let unqualified = listed.name.rsplit_once('.').map(|(start, _)| start);
    listed.name == name || (may_have_network && unqualified == Some(name))
}

fn network_of(listed: &ListedName) -> &str {
    listed.network.as_deref().unwrap_or(DEFAULT)
}

/// Strips the network from a `NAME.NETWORK` record. Other names are returned unchanged.
fn without_network(listed: &ListedName) -> &str {
    match (&listed.network, listed.name.rsplit_once('.')) {
        (Some(_), Some((name, _))) => name,
        _ => &listed.name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: u8) -> IpAddr {
        [10, 32, 1, host].into()
    }

    fn directory() -> Directory {
        let listed = |name: &str, origin, host| ListedName {
            name: name.into(),
            network: name.split_once('.').map(|(_, network)| network.into()),
            address: address(host),
            node: "n2".into(),
            origin,
            state: NameState::Active,
        };
        let endpoint = |id: &str, hosts: &[u8]| Pod {
            name: Some("both".into()),
            container: id.into(),
            addresses: hosts.iter().copied().map(address).collect(),
            interface: None,
            netns: None,
            ports: Vec::new(),
        };
        Directory {
            pods: vec![Pod {
                name: Some("Client".into()),
                container: "8d1f".repeat(16),
                addresses: vec![address(2)],
                interface: Some("veth01".into()),
                netns: None,
                ports: Vec::new(),
            }],
            docker_leases: vec![
                endpoint("docker-shop", &[4, 5]),
                endpoint("docker-blog", &[6]),
            ],
            names: vec![
                listed("web", NameOrigin::Container, 3),
                listed("www", NameOrigin::Alias, 3),
                listed("api.shop", NameOrigin::Container, 4),
                listed("db.shop", NameOrigin::Container, 5),
                listed("db.blog", NameOrigin::Container, 6),
            ],
            domain: "heddle.internal".into(),
        }
    }

    #[test]
    fn each_printed_form_finds_the_container() {
        for (text, host, name) in [
            ("Client", 2, "Client"),
            ("8d1f8d1f8d1f", 2, "Client"),
            ("veth01", 2, "Client"),
            ("10.32.1.3", 3, "web"),
            ("WWW.heddle.internal.", 3, "web"),
            ("api", 4, "api"),
            ("db.blog.heddle.internal", 6, "db"),
        ] {
            assert_eq!(
                directory().addresses(text),
                Ok(vec![address(host)]),
                "{text}"
            );
            assert_eq!(directory().container_name(text), Ok(name.into()), "{text}");
        }
        assert_eq!(directory().addresses("8d1f"), Ok(Vec::new()));
    }

    #[test]
    fn records_of_a_docker_container_are_found_in_all_its_networks() {
        let directory = directory();
        for (name, count) in [
            ("db", 2),
            ("DB.blog.heddle.internal", 1),
            ("api", 1),
            ("web", 0),
        ] {
            assert_eq!(
                directory.records(name, "both").unwrap().len(),
                count,
                "{name}"
            );
        }
    }

    #[test]
    fn docker_endpoint_id_prefix_finds_its_records() {
        let directory = directory();
        let records = directory.records("db", "docker-sh").unwrap();
        assert_eq!(records.len(), 1);
        assert_eq!(records[0].address, address(5));
    }

    #[test]
    fn name_of_several_networks_resolves_as_for_the_client() {
        assert_eq!(directory().addresses_for("api", "db"), [address(5)]);
        assert!(directory().addresses_for("web", "db").is_empty());
    }

    #[test]
    fn name_of_several_networks_needs_its_network() {
        let error = directory().addresses("db").unwrap_err().to_string();
        assert!(error.ends_with("write one of db.blog, db.shop"), "{error}");
    }
}
