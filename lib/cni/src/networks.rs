//! An attachment's networks: names that decide which containers can reach each other. They are
//! unrelated to the conflist's name.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use base::{InvalidPorts, PortList};
use ipnetwork::Ipv4Network;
use serde::{Deserialize, Serialize};

use crate::{CniArgs, Code, Error};

/// The `CNI_ARGS` key that lists a container's networks. Every plugin accepts it.
pub const ARGUMENT: &str = "HEDDLE_NETWORKS";
/// The network that a container joins if it specifies none.
pub const DEFAULT: &str = "heddle";
pub const MAX_PER_CONTAINER: usize = 32;
/// Extra addresses on which each node's name server answers. When podman disconnects a network, it
/// removes that network's servers from resolv.conf, so a container's networks can't share a server
/// address.
pub const NAME_SERVERS: Ipv4Network =
    Ipv4Network::new_checked(Ipv4Addr::new(169, 254, 53, 32), 27).expect("a valid prefix length");
/// A network name must fit in one DNS label.
const MAX_NAME: usize = 63;
const INTERNAL: &str = "internal";
/// The Docker and podman network option that limits a network to the listed ports.
pub const PORTS_OPTION: &str = "ports";

/// What a network gives access to, besides its containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Nothing.
    Internal,
    /// The hosts, and everything outside the cluster.
    Outside,
}

/// A set of networks, written as `front,back:internal,pg:5432:53/udp`. Defaults to just
/// [`DEFAULT`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Networks(BTreeMap<String, Network>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Network {
    access: Access,
    /// The allowed ports. `None` if the network's containers may use all ports and protocols.
    ports: Option<PortList>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidNetworks {
    /// A name is invalid. The value is the name, shortened if it is very long.
    #[error(
        "{0:?} is not the name of a network: use 1 to {MAX_NAME} letters, digits, hyphens and underscores, and begin with a letter or a digit"
    )]
    Name(String),
    #[error("the network \"{DEFAULT}\" cannot be internal: choose another name")]
    InternalDefault,
    #[error("the network \"{DEFAULT}\" cannot be limited to some ports: choose another name")]
    LimitedDefault,
    #[error(transparent)]
    Ports(#[from] InvalidPorts),
    #[error("the network {0:?} has two lists of ports: write only one")]
    TwoLists(String),
    /// The list is too long. The value is its length.
    #[error(
        "a container can be in at most {MAX_PER_CONTAINER} networks, not in {0}: remove some of them"
    )]
    TooMany(usize),
}

impl Access {
    /// Converts Docker's or podman's `internal` flag.
    pub fn of_flag(is_internal: bool) -> Self {
        if is_internal {
            Self::Internal
        } else {
            Self::Outside
        }
    }
}

impl Networks {
    /// Creates a set with one network. As in DNS, the name is case-insensitive.
    ///
    /// # Errors
    /// If the name is invalid.
    pub fn single(name: &str, access: Access) -> Result<Self, InvalidNetworks> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        if name.len() > MAX_NAME
            || !name.starts_with(|c: char| c.is_ascii_alphanumeric())
            || !name.chars().all(is_allowed)
        {
            return Err(InvalidNetworks::Name(
                name.chars().take(2 * MAX_NAME).collect(),
            ));
        }
        let name = name.to_ascii_lowercase();
        if name == DEFAULT && access == Access::Internal {
            return Err(InvalidNetworks::InternalDefault);
        }
        Ok(Self::from_iter([(name.as_str(), access)]))
    }

    /// Restricts the networks to the ports in `value`, which is the value of the [`PORTS_OPTION`].
    /// If `value` is `None`, the networks are unchanged.
    ///
    /// # Errors
    /// If the value is invalid, or if the set includes the default network.
    pub fn with_ports_option(self, value: Option<&String>) -> Result<Self, InvalidNetworks> {
        match value {
            Some(list) => self.limited(PortList::parse(list.split(','))?),
            None => Ok(self),
        }
    }

    fn limited(mut self, ports: PortList) -> Result<Self, InvalidNetworks> {
        if self.contains(DEFAULT) {
            return Err(InvalidNetworks::LimitedDefault);
        }
        for network in self.0.values_mut() {
            network.ports = Some(ports.clone());
        }
        Ok(self)
    }

    /// Sets each network's allowed ports to the list that `ports_of` returns for the network's
    /// name.
    #[must_use]
    pub fn with_ports(mut self, ports_of: impl Fn(&str) -> Option<PortList>) -> Self {
        for (name, network) in &mut self.0 {
            network.ports = ports_of(name);
        }
        self
    }

    #[must_use]
    pub fn without_ports(&self) -> Self {
        self.iter().collect()
    }

    /// The networks that have a port list, each with that list.
    pub fn lists(&self) -> impl Iterator<Item = (&str, &PortList)> {
        let networks = self.0.iter();
        networks.filter_map(|(name, it)| Some((name.as_str(), it.ports.as_ref()?)))
    }

    /// The allowed ports of a network; `None` if the network allows all ports.
    pub fn ports(&self, name: &str) -> Option<&PortList> {
        self.0.get(name)?.ports.as_ref()
    }

    /// Parses one item of the comma-separated list, such as `pg:5432:53/udp`.
    fn parse_item(item: &str) -> Result<Self, InvalidNetworks> {
        let mut words = item.trim().split(':');
        let name = words.next().unwrap_or_default();
        let is_internal = words.clone().any(|word| word == INTERNAL);
        let network = Self::single(name, Access::of_flag(is_internal))?;
        let ports = words.filter(|word| *word != INTERNAL);
        if ports.clone().next().is_none() {
            return Ok(network);
        }
        network.limited(PortList::parse(ports)?)
    }

    /// Reads the networks from `CNI_ARGS`.
    ///
    /// # Errors
    /// Code 4 if the argument is invalid or repeated.
    pub fn of_args(args: &CniArgs) -> crate::Result<Self> {
        let invalid = |cause: &dyn fmt::Display| {
            Error::new(Code::InvalidEnvironment, format!("{ARGUMENT}: {cause}"))
        };
        let mut values = args.values(ARGUMENT);
        match (values.next(), values.next()) {
            (None, _) => Ok(Self::default()),
            (Some(list), None) => list.parse().map_err(|error| invalid(&error)),
            _ => Err(invalid(
                &"CNI_ARGS has it twice: write one list, separated by commas",
            )),
        }
    }

    /// The networks with their access, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Access)> + Clone {
        self.0.iter().map(|(name, it)| (name.as_str(), it.access))
    }

    /// The names of the networks, sorted.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &str> + Clone {
        self.0.keys().map(String::as_str)
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Whether [`DEFAULT`] is the only network.
    pub fn are_default(&self) -> bool {
        self.names().eq([DEFAULT])
    }

    pub fn are_internal(&self) -> bool {
        self.0.values().all(|it| it.access == Access::Internal)
    }
}

impl Default for Networks {
    fn default() -> Self {
        Self::from_iter([(DEFAULT, Access::Outside)])
    }
}

/// Collects networks without port limits. The caller must have validated the names. If a network
/// appears more than once and any occurrence is internal, the network is internal.
impl<'a> FromIterator<(&'a str, Access)> for Networks {
    fn from_iter<I: IntoIterator<Item = (&'a str, Access)>>(networks: I) -> Self {
        let mut all = BTreeMap::new();
        for (name, access) in networks {
            let known = all.entry(name.to_owned()).or_insert(Network {
                access,
                ports: None,
            });
            if access == Access::Internal {
                known.access = Access::Internal;
            }
        }
        Self(all)
    }
}

impl FromStr for Networks {
    type Err = InvalidNetworks;

    fn from_str(list: &str) -> Result<Self, Self::Err> {
        let count = list.split(',').count();
        if count > MAX_PER_CONTAINER {
            return Err(InvalidNetworks::TooMany(count));
        }
        let items = list.split(',').map(Self::parse_item);
        let singles: Vec<Self> = items.collect::<Result<_, _>>()?;
        let mut all: Self = singles.iter().flat_map(Self::iter).collect();
        for (name, network) in &mut all.0 {
            let mut lists = singles.iter().filter_map(|single| single.ports(name));
            network.ports = lists.next().cloned();
            if lists.any(|other| Some(other) != network.ports.as_ref()) {
                return Err(InvalidNetworks::TwoLists(name.clone()));
            }
        }
        Ok(all)
    }
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let mut separator = "";
        for (name, network) in &self.0 {
            write!(f, "{separator}{name}")?;
            if network.access == Access::Internal {
                write!(f, ":{INTERNAL}")?;
            }
            for range in network.ports.iter().flat_map(PortList::ranges) {
                write!(f, ":{range}")?;
            }
            separator = ",";
        }
        Ok(())
    }
}

impl TryFrom<String> for Networks {
    type Error = InvalidNetworks;

    fn try_from(list: String) -> Result<Self, Self::Error> {
        list.parse()
    }
}

impl From<Networks> for String {
    fn from(networks: Networks) -> Self {
        networks.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn network_list_parsing_is_lenient() {
        let read = |args| Networks::of_args(&CniArgs::new(args)).map(String::from);
        assert_eq!(read("IP=a"), Ok("heddle".into()));
        assert_eq!(
            read("HEDDLE_NETWORKS=Shop, back:internal,back"),
            Ok("back:internal,shop".into())
        );
        assert_eq!(
            read("HEDDLE_NETWORKS=pg,pg:53/udp:internal:5432"),
            Ok("pg:internal:5432:53/udp".into())
        );
        for invalid in ["heddle:80", "pg:80,pg:81", "pg:", "pg:http"] {
            assert!(invalid.parse::<Networks>().is_err(), "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn network_list_round_trips_without_spaces_or_dots(list in "([aB_, .é-]|:internal|:8|/udp|heddle){0,6}") {
            if let Ok(networks) = list.parse::<Networks>() {
                assert!(!networks.to_string().contains([' ', '.']));
                assert_eq!(networks.to_string().parse(), Ok(networks));
            }
        }
    }
}
