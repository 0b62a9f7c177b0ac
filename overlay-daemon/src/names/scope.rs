//! Decides which network a name belongs to, and who can resolve it.
//!
//! The name `db` in the network `shop` is listed as `db.shop`, and its record is `db.shop.-name`.
//! Names in the default network have neither suffix.

use std::fmt;
use std::net::IpAddr;

use cni::networks::{DEFAULT, Networks};
use ipam::DEFAULT_NAMESPACE;
use itertools::Itertools;
use names::Index;

use super::directory::Content;
use super::residents::{self, Resident};

/// Record name suffix for names outside the default network.
const SUFFIX: &str = ".-name";

/// A name, with the network in which it resolves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScopedName<'a> {
    pub name: &'a str,
    pub network: &'a str,
}

/// Who looks up a name.
#[derive(Clone, Debug)]
pub enum Viewer {
    /// A host can resolve all names, using `NAME.NETWORK` for non-default networks.
    Host,
    /// A container can resolve the names in these networks, as `NAME` or `NAME.NETWORK`.
    Container {
        networks: Networks,
        /// The container's Nomad namespace. `None` if the container is not a Nomad job, or is in
        /// the default namespace.
        namespace: Option<String>,
        /// The container's own addresses. Empty unless it is a local resident.
        addresses: Vec<IpAddr>,
    },
}

impl<'a> ScopedName<'a> {
    /// Parses the name of a record. `None` for a record that describes the networks of a resident.
    pub fn parse(record: &'a str) -> Option<Self> {
        if residents::parse(record).is_some() {
            return None;
        }
        let scoped = record
            .strip_suffix(SUFFIX)
            .and_then(|listed| listed.rsplit_once('.'));
        let (name, network) = scoped.unwrap_or((record, DEFAULT));
        Some(Self { name, network })
    }

    /// Expands a resident's listed name. If its last label is one of the interface's networks, the
    /// name is in that network. Otherwise it is in the default network or, if the interface is not
    /// attached to that, in each of the interface's networks.
    pub(super) fn of_resident(listed: &'a str, resident: &'a Resident) -> Vec<Self> {
        if let Some((name, network)) = listed.rsplit_once('.')
            && network != DEFAULT
            && resident.attached.contains(network)
        {
            return vec![Self { name, network }];
        }
        let in_network = |network: &'a str| Self {
            name: listed,
            network,
        };
        if resident.attached.contains(DEFAULT) {
            return vec![in_network(DEFAULT)];
        }
        resident.attached.names().map(in_network).collect()
    }

    /// The name of the record in a table.
    pub(super) fn record_name(self) -> String {
        let suffix = if self.network == DEFAULT { "" } else { SUFFIX };
        format!("{self}{suffix}")
    }
}

/// The name as `heddle names` lists it.
impl fmt::Display for ScopedName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self.network {
            DEFAULT => f.write_str(self.name),
            network => write!(f, "{}.{network}", self.name),
        }
    }
}

/// Whether a name looks like one of the internal network records. Such names can't be added or
/// looked up.
pub(super) fn is_reserved(name: &str) -> bool {
    name.ends_with(SUFFIX) || residents::parse(name).is_some()
}

impl Viewer {
    /// The addresses of a name within the domain.
    pub fn addresses(&self, names: &Content, name: &str) -> Vec<IpAddr> {
        self.resolve(names, name, self.meanings(name))
    }

    /// Resolves a name that lacks the domain. In the default network, a name with a dot is taken to
    /// be outside the cluster.
    pub fn addresses_of_short_name(&self, names: &Content, name: &str) -> Vec<IpAddr> {
        self.resolve(names, name, self.short_meanings(name))
    }

    /// Whether `name`, a short name without our domain, belongs to a container on a node that is
    /// down.
    pub fn is_short_name_down(&self, index: &Index, name: &str) -> bool {
        self.short_meanings(name)
            .any(|scoped| index.is_hidden(&scoped.record_name()))
    }

    fn short_meanings<'a>(&'a self, name: &'a str) -> impl Iterator<Item = ScopedName<'a>> {
        let has_dot = name.contains('.');
        let is_container = matches!(self, Self::Container { .. });
        self.meanings(name)
            .filter(move |scoped| !has_dot || (is_container && scoped.network != DEFAULT))
    }

    /// Whether this viewer can resolve any name that ends with a dot followed by `name`.
    pub fn has_descendants(&self, index: &Index, name: &str) -> bool {
        // `name` may be a network, below which its names are found as `NAME.NETWORK`.
        if self.sees(name) && (name == DEFAULT || index.has_descendants(&format!("{name}{SUFFIX}")))
        {
            return true;
        }
        self.meanings(name)
            .any(|scoped| index.has_descendants(&scoped.record_name()))
    }

    /// The names among these records that this viewer finds.
    pub fn visible<'a>(&self, records: &'a [String]) -> impl Iterator<Item = ScopedName<'a>> {
        records
            .iter()
            .filter_map(|record| ScopedName::parse(record))
            .filter(|scoped| self.sees(scoped.network))
    }

    /// Whether this viewer must not resolve names outside the cluster.
    pub fn is_internal(&self) -> bool {
        matches!(self, Self::Container { networks, .. } if networks.are_internal())
    }

    /// Whether this viewer finds the names of a network.
    fn sees(&self, network: &str) -> bool {
        match self {
            Self::Host => true,
            Self::Container { networks, .. } => networks.contains(network),
        }
    }

    /// The possible meanings of a name: first the whole name in each network that this viewer
    /// searches, then `NAME.NETWORK` if the last label is a network that the viewer sees.
    fn meanings<'a>(&'a self, name: &'a str) -> impl Iterator<Item = ScopedName<'a>> {
        let searched = match self {
            Self::Host => vec![DEFAULT],
            Self::Container { networks, .. } => networks.names().collect(),
        };
        let unqualified = searched
            .into_iter()
            .map(move |network| ScopedName { name, network });
        let qualified = name
            .rsplit_once('.')
            .map(|(name, network)| ScopedName { name, network })
            .filter(|scoped| self.sees(scoped.network));
        unqualified
            .chain(qualified)
            .filter(|scoped| !is_reserved(scoped.name))
    }

    /// The best addresses for the `meanings` of `name`, without duplicates.
    fn resolve<'a>(
        &self,
        names: &Content,
        name: &str,
        meanings: impl Iterator<Item = ScopedName<'a>>,
    ) -> Vec<IpAddr> {
        let index = &names.index;
        let addresses = meanings.flat_map(|scoped| match self {
            Self::Container {
                namespace: Some(namespace),
                ..
            } => addresses_for_namespace(index, scoped, namespace),
            _ => index.addresses(&scoped.record_name()),
        });
        let mut addresses = addresses.unique().collect();
        // `NAME.NETWORK` asks for all of that network's containers.
        let is_qualified = name
            .rsplit_once('.')
            .is_some_and(|(_, last)| self.sees(last));
        if let Self::Container {
            networks,
            addresses: own,
            ..
        } = self
            && !is_qualified
        {
            addresses = names.prefer_closest(networks, own, addresses);
        }
        names.prefer_unlimited(addresses)
    }
}

/// Resolves a name on behalf of a Nomad job in `namespace`. A job with that name in the same
/// namespace takes precedence. If there is none, the name resolves to the containers with that name
/// that are not jobs.
///
/// Jobs in the default namespace are also listed under their bare name, just like ordinary
/// containers. The fallback therefore has to filter out the addresses of those jobs.
fn addresses_for_namespace(index: &Index, scoped: ScopedName, namespace: &str) -> Vec<IpAddr> {
    let jobs_in = |namespace: &str| {
        let name = &format!("{}.{namespace}", scoped.name);
        index.addresses(&ScopedName { name, ..scoped }.record_name())
    };
    let own = jobs_in(namespace);
    if !own.is_empty() {
        return own;
    }
    let foreign = jobs_in(DEFAULT_NAMESPACE);
    let mut addresses = index.addresses(&scoped.record_name());
    addresses.retain(|address| !foreign.contains(address));
    addresses
}
