//! Decides the answer to a question from what this node knows: the names of containers, and the host's `/etc/hosts`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::rr::{DNSClass, RecordType};
use ipnetwork::IpNetwork;
use names::is_valid_name;

use super::host_files::Hosts;
use super::message::{Data, Query};
use crate::names::directory::{Content, Directory};

/// The names for which this server is authoritative.
#[derive(Debug)]
pub struct Zone {
    pub domain: String,
    pub cluster_cidrs: Vec<IpNetwork>,
    pub directory: Directory,
}

#[derive(Debug)]
pub enum Lookup {
    /// The name exists. It may have no record of the type.
    Found(Vec<Data>),
    Missing,
    /// The name is unknown, but so are the names of some nodes.
    Undecided,
    /// The host's servers are responsible for it.
    Foreign,
}

impl Zone {
    /// A name in the domain, and the reverse name of an address of the cluster, is never [`Lookup::Foreign`].
    pub fn look_up(&self, query: &Query) -> Lookup {
        let names = self.directory.read();
        if let Some(relative) = self.relative(&query.name) {
            let addresses = names.index.addresses(relative);
            // NXDOMAIN would deny all names below this one (RFC 8020).
            let exists = relative.is_empty()
                || !addresses.is_empty()
                || names.is_complete && names.index.has_descendants(relative);
            return if exists {
                address_records(query, &addresses)
            } else {
                unknown(&names)
            };
        }
        if let Some(reverse) =
            Reverse::parse(&query.name).filter(|reverse| self.contains(reverse.network))
        {
            return self.look_up_reverse(query, &reverse, &names);
        }
        // For containers without the search domain.
        if is_for_addresses(query) && !query.name.contains('.') {
            let addresses = names.index.addresses(&query.name);
            if !addresses.is_empty() {
                return address_records(query, &addresses);
            }
        }
        Lookup::Foreign
    }

    fn look_up_reverse(&self, query: &Query, reverse: &Reverse, names: &Content) -> Lookup {
        match reverse.address() {
            Some(address) => {
                let relative = names.index.names(address).into_iter();
                let name = relative
                    .map(|name| format!("{name}.{}", self.domain))
                    .find(|name| is_valid_name(name));
                name.map_or_else(|| unknown(names), |name| pointer_record(query, name))
            }
            None if reverse.has_other_labels => Lookup::Missing,
            None => Lookup::Found(Vec::new()),
        }
    }

    fn relative<'a>(&self, name: &'a str) -> Option<&'a str> {
        let rest = name.strip_suffix(&self.domain)?;
        if rest.is_empty() {
            Some(rest)
        } else {
            rest.strip_suffix('.')
        }
    }

    fn contains(&self, network: IpNetwork) -> bool {
        let mut ranges = self.cluster_cidrs.iter();
        ranges.any(|range| range.prefix() <= network.prefix() && range.contains(network.ip()))
    }
}

/// As in the C libraries, the file has only addresses and their names, and an entry hides the addresses that DNS has for its name.
pub fn look_up_in_hosts(query: &Query, hosts: &Hosts) -> Lookup {
    let found = if is_for_addresses(query) {
        hosts
            .addresses
            .get(&query.name)
            .map(|addresses| address_records(query, addresses))
    } else if query.kind == RecordType::PTR {
        let address = Reverse::parse(&query.name).and_then(|reverse| reverse.address());
        address
            .and_then(|address| hosts.names.get(&address))
            .map(|name| pointer_record(query, name.clone()))
    } else {
        None
    };
    found.unwrap_or(Lookup::Foreign)
}

fn is_for_addresses(query: &Query) -> bool {
    matches!(query.kind, RecordType::A | RecordType::AAAA)
}

fn asks_for(query: &Query, kind: RecordType) -> bool {
    query.class == DNSClass::IN && [kind, RecordType::ANY].contains(&query.kind)
}

fn address_records(query: &Query, addresses: &[IpAddr]) -> Lookup {
    let kind = |address: &IpAddr| {
        if address.is_ipv4() {
            RecordType::A
        } else {
            RecordType::AAAA
        }
    };
    let wanted = addresses
        .iter()
        .filter(|address| asks_for(query, kind(address)));
    Lookup::Found(wanted.copied().map(Data::Address).collect())
}

fn pointer_record(query: &Query, name: String) -> Lookup {
    Lookup::Found(Vec::from_iter(
        asks_for(query, RecordType::PTR).then_some(Data::Pointer(name)),
    ))
}

fn unknown(names: &Content) -> Lookup {
    if names.is_complete {
        Lookup::Missing
    } else {
        Lookup::Undecided
    }
}

/// A name below `in-addr.arpa` or `ip6.arpa`.
struct Reverse {
    /// What the last labels of the name stand for.
    network: IpNetwork,
    has_other_labels: bool,
}

impl Reverse {
    fn parse(name: &str) -> Option<Self> {
        if let Some(labels) = name.strip_suffix(".in-addr.arpa") {
            let (bits, prefix, has_other_labels) = read_digits(labels, 10, 8, 32);
            let network =
                IpNetwork::new(Ipv4Addr::from(u32::try_from(bits).ok()?).into(), prefix).ok()?;
            return Some(Self {
                network,
                has_other_labels,
            });
        }
        let (bits, prefix, has_other_labels) =
            read_digits(name.strip_suffix(".ip6.arpa")?, 16, 4, 128);
        let network = IpNetwork::new(Ipv6Addr::from(bits).into(), prefix).ok()?;
        Some(Self {
            network,
            has_other_labels,
        })
    }

    fn address(&self) -> Option<IpAddr> {
        let address = self.network.ip();
        (!self.has_other_labels && self.network == address.into()).then_some(address)
    }
}

/// Reads labels of `width` bits from the end. Returns an address of `length` bits, the number of its known bits, and whether labels remain.
fn read_digits(labels: &str, radix: u32, width: u8, length: u8) -> (u128, u8, bool) {
    let (mut bits, mut prefix) = (0, 0);
    for label in labels.rsplit('.') {
        match u128::from_str_radix(label, radix) {
            Ok(value) if value >> width == 0 && prefix < length => {
                prefix += width;
                bits |= value << (length - prefix);
            }
            _ => return (bits, prefix, true),
        }
    }
    (bits, prefix, false)
}
