//! In which network a name resolves, and for whom.
//!
//! The name `db` in the network `shop` is listed as `db.shop`, and its record is `db.shop.-name`. A node of 0.1.0 thus does not give it
//! to its containers. Names in the default network have neither suffix.

use std::fmt;
use std::net::IpAddr;

use cni::networks::{DEFAULT, Networks};
use itertools::Itertools;
use names::Index;

use super::members::{self, Member};

const SUFFIX: &str = ".-name";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScopedName<'a> {
    pub name: &'a str,
    pub network: &'a str,
}

/// Who looks up a name.
#[derive(Clone, Debug)]
pub enum Viewer {
    /// It finds all names, those of other networks than the default one as `NAME.NETWORK`.
    Host,
    /// It finds the names in these networks, with and without the network.
    Container(Networks),
}

impl<'a> ScopedName<'a> {
    /// `None` for the record of a membership.
    pub fn parse(record: &'a str) -> Option<Self> {
        let scoped = record
            .strip_suffix(SUFFIX)
            .and_then(|listed| listed.rsplit_once('.'));
        let (name, network) = scoped.unwrap_or((record, DEFAULT));
        members::parse(record)
            .is_none()
            .then_some(Self { name, network })
    }

    /// What a listed name of a member stands for. One that the operator has added without a network is in each of them.
    pub(super) fn of_member(listed: &'a str, member: &'a Member) -> Vec<Self> {
        match listed.rsplit_once('.') {
            Some((name, network)) if network != DEFAULT && member.attached.contains(network) => {
                vec![Self { name, network }]
            }
            _ if member.attached.contains(DEFAULT) => vec![Self {
                name: listed,
                network: DEFAULT,
            }],
            _ => member
                .attached
                .names()
                .map(|network| Self {
                    name: listed,
                    network,
                })
                .collect(),
        }
    }

    /// The name of its record.
    pub(super) fn record(self) -> String {
        let suffix = if self.network == DEFAULT { "" } else { SUFFIX };
        format!("{self}{suffix}")
    }
}

/// The listed name.
impl fmt::Display for ScopedName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self.network {
            DEFAULT => f.write_str(self.name),
            network => write!(f, "{}.{network}", self.name),
        }
    }
}

/// Whether only the records of networks have such a name.
pub(super) fn is_reserved(name: &str) -> bool {
    name.ends_with(SUFFIX) || members::parse(name).is_some()
}

impl Viewer {
    /// The addresses of a name within the domain.
    pub fn addresses(&self, index: &Index, name: &str) -> Vec<IpAddr> {
        addresses(index, self.meanings(name))
    }

    /// The addresses of a name without the domain. In the default network, a name with a dot means one outside the cluster.
    pub fn addresses_of_short_name(&self, index: &Index, name: &str) -> Vec<IpAddr> {
        let is_meant = |scoped: &ScopedName| {
            !name.contains('.') || scoped.network != DEFAULT && matches!(self, Self::Container(_))
        };
        addresses(index, self.meanings(name).filter(is_meant))
    }

    /// Whether a name that this viewer finds ends with a dot and `name`.
    pub fn has_descendants(&self, index: &Index, name: &str) -> bool {
        let is_network = || {
            self.sees(name)
                && (name == DEFAULT || index.has_descendants(&format!("{name}{SUFFIX}")))
        };
        is_network()
            || self
                .meanings(name)
                .any(|scoped| index.has_descendants(&scoped.record()))
    }

    /// The names among these records that this viewer finds.
    pub fn visible<'a>(&self, records: &'a [String]) -> impl Iterator<Item = ScopedName<'a>> {
        records
            .iter()
            .filter_map(|record| ScopedName::parse(record))
            .filter(|scoped| self.sees(scoped.network))
    }

    /// Whether it must not resolve names outside the cluster.
    pub fn is_internal(&self) -> bool {
        matches!(self, Self::Container(networks) if networks.are_internal())
    }

    fn sees(&self, network: &str) -> bool {
        match self {
            Self::Host => true,
            Self::Container(networks) => networks.contains(network),
        }
    }

    fn meanings<'a>(&'a self, name: &'a str) -> impl Iterator<Item = ScopedName<'a>> {
        let searched = match self {
            Self::Host => vec![DEFAULT],
            Self::Container(networks) => networks.names().collect(),
        };
        let qualified = name
            .rsplit_once('.')
            .filter(|(_, network)| self.sees(network));
        let all = searched
            .into_iter()
            .map(move |network| (name, network))
            .chain(qualified);
        all.filter(|(name, _)| !is_reserved(name))
            .map(|(name, network)| ScopedName { name, network })
    }
}

fn addresses<'a>(index: &Index, names: impl Iterator<Item = ScopedName<'a>>) -> Vec<IpAddr> {
    names
        .flat_map(|scoped| index.addresses(&scoped.record()))
        .unique()
        .collect()
}
