//! The argument of `--network`.

use std::fmt;
use std::str::FromStr;

use cni::networks::{DEFAULT, InvalidNetworks, Networks};
use itertools::Itertools;

/// Names that have a special meaning in `docker run --network` or `podman run --network`.
const RESERVED: [&str; 5] = ["bridge", "container", "default", "host", "none"];

/// A network for Docker and podman, written as `NAME[:internal][:PORT]...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedNetwork {
    /// The name as the user typed it. The runtimes treat names as case-sensitive, although the
    /// cluster does not.
    pub name: String,
    /// The parsed definition, which contains only this network.
    pub definition: Networks,
}

#[derive(Debug, thiserror::Error)]
pub enum InvalidNetwork {
    #[error(transparent)]
    Definition(#[from] InvalidNetworks),
    #[error("the network \"{DEFAULT}\" always exists: leave it out")]
    Default,
    #[error("Docker and podman reserve that name: choose another")]
    Reserved,
    #[error("name one network at a time")]
    Several,
    #[error("the network {0:?} is given twice: keep one")]
    Repeated(String),
}

impl WantedNetwork {
    /// Fails if two networks have the same name. Case is ignored, as it is in the cluster.
    pub fn check_distinct(networks: &[Self]) -> Result<(), InvalidNetwork> {
        let names = networks.iter().map(|it| it.name.to_ascii_lowercase());
        match names.duplicates().next() {
            Some(name) => Err(InvalidNetwork::Repeated(name)),
            None => Ok(()),
        }
    }

    pub fn is_internal(&self) -> bool {
        self.definition.are_internal()
    }

    /// The value for the `ports` option of the Docker or podman network.
    pub fn ports(&self) -> Option<String> {
        let ports = self.definition.ports(&self.name.to_ascii_lowercase())?;
        Some(ports.ranges().iter().join(","))
    }
}

impl FromStr for WantedNetwork {
    type Err = InvalidNetwork;

    fn from_str(text: &str) -> Result<Self, InvalidNetwork> {
        let name = text.split(':').next().unwrap_or_default().trim();
        if name.contains(',') {
            return Err(InvalidNetwork::Several);
        }
        if RESERVED.contains(&name) {
            return Err(InvalidNetwork::Reserved);
        }
        // Also accept commas between the ports, as the runtimes' `ports` option does.
        let definition: Networks = text.replace(',', ":").parse()?;
        if definition.are_default() {
            return Err(InvalidNetwork::Default);
        }
        Ok(Self {
            name: name.to_owned(),
            definition,
        })
    }
}

impl fmt::Display for WantedNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let definition = self.definition.to_string();
        // The definition starts with the name in lower case, which we replace with `self.name`.
        // Names are ASCII, so both spellings have the same length.
        write!(f, "{}{}", self.name, &definition[self.name.len()..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_separate_ports_and_never_networks() {
        let network: WantedNetwork = "Pg:8000,internal:53/udp,5432".parse().unwrap();
        assert_eq!(network.to_string(), "Pg:internal:5432:8000:53/udp");
        assert_eq!(network.ports().unwrap(), "5432,8000,53/udp");
        assert!(network.is_internal());
        for text in [
            "",
            "a,b",
            "a:internal,b",
            "Heddle",
            "a:",
            "a.b",
            "-a",
            "default",
        ] {
            assert!(text.parse::<WantedNetwork>().is_err(), "{text}");
        }
        let twice = [network, "pg".parse().unwrap()];
        assert!(WantedNetwork::check_distinct(&twice).is_err());
    }
}
