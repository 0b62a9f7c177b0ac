//! An attachment's networks: names that decide which containers can reach each other. They are
//! unrelated to the conflist's name.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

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
const INTERNAL_SUFFIX: &str = ":internal";

/// What a network gives access to, besides its containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Nothing.
    Internal,
    /// The hosts, and everything outside the cluster.
    Outside,
}

/// A set of networks, written as `front,back:internal`. Defaults to just [`DEFAULT`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Networks(BTreeMap<String, Access>);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidNetworks {
    /// A name is invalid. The value is the name, shortened if it is very long.
    #[error(
        "{0:?} is not the name of a network: use 1 to {MAX_NAME} letters, digits, hyphens and underscores, and begin with a letter or a digit"
    )]
    Name(String),
    #[error("the network \"{DEFAULT}\" cannot be internal: choose another name")]
    InternalDefault,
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
        Ok(Self([(name, access)].into()))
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
        self.0.iter().map(|(name, access)| (name.as_str(), *access))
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
        self.0.values().all(|access| *access == Access::Internal)
    }
}

impl Default for Networks {
    fn default() -> Self {
        Self::from_iter([(DEFAULT, Access::Outside)])
    }
}

/// Collects networks whose names are already validated. A network that appears more than once is
/// internal if any occurrence is.
impl<'a> FromIterator<(&'a str, Access)> for Networks {
    fn from_iter<I: IntoIterator<Item = (&'a str, Access)>>(networks: I) -> Self {
        let mut all = BTreeMap::new();
        for (name, access) in networks {
            let known = all.entry(name.to_owned()).or_insert(access);
            if access == Access::Internal {
                *known = Access::Internal;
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
        let parse = |item: &str| match item.strip_suffix(INTERNAL_SUFFIX) {
            Some(name) => Self::single(name, Access::Internal),
            None => Self::single(item, Access::Outside),
        };
        let singles: Vec<Self> = list
            .split(',')
            .map(str::trim)
            .map(parse)
            .collect::<Result<_, _>>()?;
        Ok(singles.iter().flat_map(Self::iter).collect())
    }
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let items = self.iter().map(|(name, access)| match access {
            Access::Internal => format!("{name}{INTERNAL_SUFFIX}"),
            Access::Outside => name.to_owned(),
        });
        f.write_str(&Vec::from_iter(items).join(","))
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
    }

    proptest! {
        #[test]
        fn network_list_round_trips_without_spaces_or_dots(list in "([aB_, .é-]|:internal|heddle){0,6}") {
            if let Ok(networks) = list.parse::<Networks>() {
                assert!(!networks.to_string().contains([' ', '.']));
                assert_eq!(networks.to_string().parse(), Ok(networks));
            }
        }
    }
}
