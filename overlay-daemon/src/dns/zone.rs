//! Decides the answer to a question from what this node knows: the names of containers, and the host's `/etc/hosts`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cni::networks::DEFAULT;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{DNSClass, RecordType};
use ipnetwork::IpNetwork;
use names::is_valid_name;

use super::host_files::Hosts;
use super::message::{Data, Query};
use crate::names::directory::{Content, Directory};
use crate::names::scope::{ScopedName, Viewer};

const LOCALHOST: &str = "localhost";
const LOOPBACK: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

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
    /// A name in the domain, the reverse name of an address of the cluster, and `localhost` are never [`Lookup::Foreign`].
    pub fn look_up(&self, query: &Query, viewer: &Viewer) -> Lookup {
        if let Some(lookup) = look_up_localhost(query) {
            return lookup;
        }
        if asks_for(query, RecordType::SOA) && self.apex(&query.name) == Some(&query.name) {
            return Lookup::Found(vec![Data::Authority(0)]);
        }
        let names = self.directory.read();
        if let Some(relative) = relative(&query.name, &self.domain) {
            let addresses = viewer.addresses(&names.index, relative);
            // NXDOMAIN would deny all names below this one (RFC 8020).
            let exists = relative.is_empty()
                || !addresses.is_empty()
                || names.is_complete && viewer.has_descendants(&names.index, relative);
            return if exists {
                address_records(query, &addresses)
            } else {
                unknown(&names)
            };
        }
        if let Some(reverse) =
            Reverse::parse(&query.name).filter(|reverse| self.contains(reverse.network))
        {
            return self.look_up_reverse(query, &reverse, &names, viewer);
        }
        // For containers without the search domain.
        if is_for_addresses(query) {
            let addresses = viewer.addresses_of_short_name(&names.index, &query.name);
            if !addresses.is_empty() {
                return address_records(query, &addresses);
            }
        }
        Lookup::Foreign
    }

    /// The response for a name that exists, with its records of the type, or for one that does not.
    pub fn respond(&self, query: &Query, records: Option<&[Data]>) -> Vec<u8> {
        let zone = || self.apex(&query.name).unwrap_or(&query.name);
        match records {
            None => query.denial(ResponseCode::NXDomain, zone()),
            Some([]) => query.denial(ResponseCode::NoError, zone()),
            Some(records) => query.answer(records),
        }
    }

    /// The domain and the reverse zones of the cluster CIDRs.
    pub fn apexes(&self) -> Vec<String> {
        let reverse = self
            .cluster_cidrs
            .iter()
            .flat_map(|range| reverse_zones(*range));
        reverse.chain([self.domain.clone()]).collect()
    }

    /// The one of [`Self::apexes`] that contains a name.
    fn apex<'a>(&self, name: &'a str) -> Option<&'a str> {
        let starts = name.rmatch_indices('.').map(|(dot, _)| dot + 1).chain([0]);
        starts.map(|start| &name[start..]).find(|suffix| {
            *suffix == self.domain
                || Reverse::parse(suffix).is_some_and(|reverse| self.contains(reverse.network))
        })
    }

    fn look_up_reverse(
        &self,
        query: &Query,
        reverse: &Reverse,
        names: &Content,
        viewer: &Viewer,
    ) -> Lookup {
        match reverse.address() {
            Some(address) => {
                let records = names.index.names(address);
                let name = viewer
                    .visible(&records)
                    .map(|name| self.pointer_target(query, name))
                    .find(|name| is_valid_name(name));
                name.map_or_else(|| unknown(names), |name| pointer_record(query, name))
            }
            None if reverse.has_other_labels => Lookup::Missing,
            None => Lookup::Found(Vec::new()),
        }
    }

    /// Docker's resolver calls a local container `NAME.NETWORK`, and access rules must match wherever the container runs.
    fn pointer_target(&self, query: &Query, name: ScopedName) -> String {
        if query.is_marked() && name.network != DEFAULT {
            name.to_string()
        } else {
            format!("{name}.{}", self.domain)
        }
    }

    fn contains(&self, network: IpNetwork) -> bool {
        let mut ranges = self.cluster_cidrs.iter();
        ranges.any(|range| range.prefix() <= network.prefix() && range.contains(network.ip()))
    }
}

fn relative<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    let rest = name.strip_suffix(domain)?;
    if rest.is_empty() {
        Some(rest)
    } else {
        rest.strip_suffix('.')
    }
}

/// RFC 6761, section 6.3.
fn look_up_localhost(query: &Query) -> Option<Lookup> {
    if relative(&query.name, LOCALHOST).is_some() {
        return Some(address_records(query, &LOOPBACK));
    }
    let address = Reverse::parse(&query.name)?.address()?;
    address
        .is_loopback()
        .then(|| pointer_record(query, LOCALHOST.to_owned()))
}

/// A label has 8 bits for IPv4 and 4 for IPv6, so a range with another prefix length has several zones.
fn reverse_zones(range: IpNetwork) -> impl Iterator<Item = String> {
    let (first, width, suffix) = match range.network() {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96, 8, "in-addr.arpa"),
        IpAddr::V6(address) => (address.to_bits(), 4, "ip6.arpa"),
    };
    let prefix = range.prefix().max(1).next_multiple_of(width);
    (0..1 << (prefix - range.prefix())).map(move |offset: u128| {
        let number = (first >> (128 - prefix)) + offset;
        let digits = (0..prefix / width).map(|place| (number >> (place * width)) % (1 << width));
        let label = |digit| {
            if range.is_ipv4() {
                format!("{digit}.")
            } else {
                format!("{digit:x}.")
            }
        };
        digits.map(label).collect::<String>() + suffix
    })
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
