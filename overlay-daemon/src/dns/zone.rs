//! Answers questions from local knowledge: container names and the host's `/etc/hosts`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use cni::networks::DEFAULT;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{DNSClass, RecordType};
use ipnetwork::IpNetwork;
use names::is_valid_name;

use super::host_files::Hosts;
use super::message::{Query, RecordData};
use super::node_names::{self, NodeNames};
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
    pub nodes: NodeNames,
}

/// What this node knows about the name of a query.
#[derive(Debug)]
pub enum Lookup {
    /// The name exists, with these records of the requested type. There may be none.
    Found(Vec<RecordData>),
    /// The name does not exist.
    Missing,
    /// The name is unknown, but some nodes' names have not arrived yet.
    Undecided,
    /// The host's servers are responsible for the name.
    Foreign,
}

impl Zone {
    /// Looks up the queried name as `viewer` sees it. Names in the domain, reverse names of cluster
    /// addresses and `localhost` are never [`Lookup::Foreign`].
    pub fn look_up(&self, query: &Query, viewer: &Viewer) -> Lookup {
        if let Some(lookup) = look_up_localhost(query) {
            return lookup;
        }
        if asks_for(query, RecordType::SOA) && self.apex(&query.name) == Some(&query.name) {
            // The query's name is an apex, so the SOA record skips none of its bytes.
            return Lookup::Found(vec![RecordData::Authority(0)]);
        }
        let names = self.directory.read();
        if let Some(relative) = relative_name(&query.name, &self.domain) {
            return self.look_up_in_domain(query, relative, &names, viewer);
        }
        if let Some(reverse) = ReverseName::parse(&query.name)
            && self.is_in_cluster(reverse.network)
        {
            return self.look_up_reverse(query, &reverse, &names, viewer);
        }
        // A name without the domain resolves too, for containers that lack the search domain.
        if is_for_addresses(query) {
            let addresses = viewer.addresses_of_short_name(&names, &query.name);
            if !addresses.is_empty() {
                return address_records(query, &addresses);
            }
            // The name belongs to a container on a node that is down. Don't forward the query: the
            // host's resolver could take seconds to report that the name doesn't exist, for example
            // if it tries LLMNR.
            if viewer.is_short_name_down(&names.index, &query.name) {
                return Lookup::Missing;
            }
        }
        Lookup::Foreign
    }

    /// Looks up a name in the domain. `relative` is the name without the domain.
    fn look_up_in_domain(
        &self,
        query: &Query,
        relative: &str,
        names: &Content,
        viewer: &Viewer,
    ) -> Lookup {
        let mut addresses = viewer.addresses(names, relative);
        // The names of containers and networks take precedence over the names of nodes.
        if addresses.is_empty() && !viewer.is_internal() {
            addresses = self.nodes.addresses(relative);
            if !addresses.is_empty() && viewer.has_descendants(&names.index, node_names::LABEL) {
                addresses.clear();
            }
        }
        let is_apex = relative.is_empty();
        if is_apex || !addresses.is_empty() {
            return address_records(query, &addresses);
        }
        // This name has no address, but there are names below it. Return an empty answer, because
        // NXDOMAIN would deny that those names exist (RFC 8020).
        if names.is_complete && viewer.has_descendants(&names.index, relative) {
            return Lookup::Found(Vec::new());
        }
        unknown(names)
    }

    /// Builds the response. `records` holds the records of the requested type, or is `None` if the
    /// name does not exist.
    pub fn respond(&self, query: &Query, records: Option<&[RecordData]>) -> Vec<u8> {
        // A name outside all zones, such as one from `/etc/hosts`, counts as its own zone.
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

    /// The zone that contains a name: its shortest suffix that is one of [`Self::apexes`].
    fn apex<'a>(&self, name: &'a str) -> Option<&'a str> {
        let after_dots = name.rmatch_indices('.').map(|(dot, _)| &name[dot + 1..]);
        let mut suffixes = after_dots.chain([name]);
        suffixes.find(|suffix| *suffix == self.domain || self.is_reverse_name_of_cluster(suffix))
    }

    fn is_reverse_name_of_cluster(&self, name: &str) -> bool {
        ReverseName::parse(name).is_some_and(|reverse| self.is_in_cluster(reverse.network))
    }

    /// Looks up a name in a reverse zone of the cluster.
    fn look_up_reverse(
        &self,
        query: &Query,
        reverse: &ReverseName,
        names: &Content,
        viewer: &Viewer,
    ) -> Lookup {
        if reverse.has_other_labels {
            return Lookup::Missing;
        }
        let Some(address) = reverse.address() else {
            // The name of a range exists, because the names of its addresses are below it.
            return Lookup::Found(Vec::new());
        };
        let records = names.index.names(address);
        // With the domain appended, a name can be too long to be valid.
        let target = viewer
            .visible(&records)
            .map(|name| self.pointer_target(query, name))
            .find(|target| is_valid_name(target));
        match target {
            Some(target) => pointer_record(query, target),
            None => unknown(names),
        }
    }

    /// The name to return for a reverse query: the full name or, for Docker, the name without the
    /// domain. Docker's resolver calls a local container `NAME.NETWORK`, and access rules must
    /// match wherever the container runs.
    fn pointer_target(&self, query: &Query, name: ScopedName) -> String {
        if query.is_marked() && name.network != DEFAULT {
            name.to_string()
        } else {
            format!("{name}.{}", self.domain)
        }
    }

    /// Whether a cluster CIDR contains the whole range.
    fn is_in_cluster(&self, network: IpNetwork) -> bool {
        let mut ranges = self.cluster_cidrs.iter();
        ranges.any(|range| node_api::contains(*range, network))
    }
}

/// Strips the domain from a name. Returns an empty string for the domain itself, and `None` for a
/// name outside it.
fn relative_name<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    let rest = name.strip_suffix(domain)?;
    if rest.is_empty() {
        Some(rest)
    } else {
        rest.strip_suffix('.')
    }
}

/// Answers for `localhost`, the names below it, and the reverse names of loopback addresses (RFC
/// 6761, section 6.3). `None` for all other names.
fn look_up_localhost(query: &Query) -> Option<Lookup> {
    if relative_name(&query.name, LOCALHOST).is_some() {
        return Some(address_records(query, &LOOPBACK));
    }
    let address = ReverseName::parse(&query.name)?.address()?;
    address
        .is_loopback()
        .then(|| pointer_record(query, LOCALHOST.to_owned()))
}

/// The reverse zones that cover a range exactly. A label holds 8 bits for IPv4 and 4 for IPv6, so a
/// prefix that does not end on a label boundary needs several zones.
fn reverse_zones(range: IpNetwork) -> Vec<String> {
    let (format, first_address) = match range.network() {
        IpAddr::V4(address) => (IPV4_FORMAT, u128::from(address.to_bits())),
        IpAddr::V6(address) => (IPV6_FORMAT, address.to_bits()),
    };
    // Round the range's prefix length up to whole labels, at least one.
    let zone_prefix = range.prefix().max(1).next_multiple_of(format.label_bits);
    let first_zone = first_address >> (format.address_bits - zone_prefix);
    let zone_count: u128 = 1 << (zone_prefix - range.prefix());
    let label_count = zone_prefix / format.label_bits;
    (0..zone_count)
        .map(|offset| format.name(first_zone + offset, label_count))
        .collect()
}

/// Looks up a name in the host's `/etc/hosts`. As in libc, the file only answers address and
/// reverse queries, and an entry hides any addresses that DNS has for the same name.
pub fn look_up_in_hosts(query: &Query, hosts: &Hosts) -> Lookup {
    if is_for_addresses(query)
        && let Some(addresses) = hosts.addresses.get(&query.name)
    {
        return address_records(query, addresses);
    }
    if query.kind == RecordType::PTR
        && let Some(reverse) = ReverseName::parse(&query.name)
        && let Some(address) = reverse.address()
        && let Some(name) = hosts.names.get(&address)
    {
        return pointer_record(query, name.clone());
    }
    Lookup::Foreign
}

fn is_for_addresses(query: &Query) -> bool {
    matches!(query.kind, RecordType::A | RecordType::AAAA)
}

/// Whether a record of this type answers the query.
fn asks_for(query: &Query, kind: RecordType) -> bool {
    query.class == DNSClass::IN && [kind, RecordType::ANY].contains(&query.kind)
}

/// The result for a name with these addresses: the records of the types that the query asks for.
fn address_records(query: &Query, addresses: &[IpAddr]) -> Lookup {
    let kind = |address: &IpAddr| IpFamily::of(*address).choose(RecordType::A, RecordType::AAAA);
    let wanted = addresses
        .iter()
        .filter(|address| asks_for(query, kind(address)));
    Lookup::Found(wanted.copied().map(RecordData::Address).collect())
}

/// The result for a reverse name that points to `name`. The result has no record if the query asks
/// for another type.
fn pointer_record(query: &Query, name: String) -> Lookup {
    if asks_for(query, RecordType::PTR) {
        Lookup::Found(vec![RecordData::Pointer(name)])
    } else {
        Lookup::Found(Vec::new())
    }
}

/// The result for a name that the directory lacks.
fn unknown(names: &Content) -> Lookup {
    if names.is_complete {
        Lookup::Missing
    } else {
        Lookup::Undecided
    }
}

/// How the addresses of a family are written as reverse names: a label for each group of bits, the
/// lowest bits first.
#[derive(Clone, Copy)]
struct ReverseFormat {
    zone: &'static str,
    address_bits: u8,
    label_bits: u8,
    radix: u32,
}

const IPV4_FORMAT: ReverseFormat = ReverseFormat {
    zone: "in-addr.arpa",
    address_bits: 32,
    label_bits: 8,
    radix: 10,
};
const IPV6_FORMAT: ReverseFormat = ReverseFormat {
    zone: "ip6.arpa",
    address_bits: 128,
    label_bits: 4,
    radix: 16,
};

/// The address prefix encoded in the labels of a reverse name.
#[derive(Default)]
struct AddressPrefix {
    /// The address, in which the unknown bits are zero.
    bits: u128,
    /// The number of known bits.
    length: u8,
    /// Whether the name has extra labels that are not part of an address.
    has_other_labels: bool,
}

impl ReverseFormat {
    /// Formats a prefix as a name with `label_count` labels. `prefix` holds only the bits for those
    /// labels, right-aligned.
    fn name(self, prefix: u128, label_count: u8) -> String {
        let mut name = String::new();
        for position in 0..label_count {
            let value = (prefix >> (position * self.label_bits)) % (1 << self.label_bits);
            let label = match self.radix {
                16 => format!("{value:x}."),
                _ => format!("{value}."),
            };
            name.push_str(&label);
        }
        name + self.zone
    }

    /// Reads the labels of a name from its end. `None` if the name is not below this format's zone.
    fn read(self, name: &str) -> Option<AddressPrefix> {
        let labels = name.strip_suffix(self.zone)?.strip_suffix('.')?;
        let mut prefix = AddressPrefix::default();
        for label in labels.rsplit('.') {
            let is_complete = prefix.length == self.address_bits;
            match u128::from_str_radix(label, self.radix) {
                Ok(value) if value >> self.label_bits == 0 && !is_complete => {
                    prefix.length += self.label_bits;
                    prefix.bits |= value << (self.address_bits - prefix.length);
                }
                // The label is not a number, is too large, or is one too many.
                _ => {
                    prefix.has_other_labels = true;
                    break;
                }
            }
        }
        Some(prefix)
    }
}

/// A name below `in-addr.arpa` or `ip6.arpa`.
struct ReverseName {
    /// The range that the last labels of the name stand for.
    network: IpNetwork,
    /// Whether the name begins with labels that are not part of an address.
    has_other_labels: bool,
}

impl ReverseName {
    /// `None` for a name in neither zone.
    fn parse(name: &str) -> Option<Self> {
        // The format limits the bits and the length of a prefix, so the cast loses nothing and the
        // range is valid.
        let (address, prefix) = match IPV4_FORMAT.read(name) {
            Some(prefix) => (IpAddr::V4(Ipv4Addr::from(prefix.bits as u32)), prefix),
            None => {
                let prefix = IPV6_FORMAT.read(name)?;
                (IpAddr::V6(Ipv6Addr::from(prefix.bits)), prefix)
            }
        };
        Some(Self {
            network: IpNetwork::new(address, prefix.length).ok()?,
            has_other_labels: prefix.has_other_labels,
        })
    }

    /// The address, if the name stands for exactly one.
    fn address(&self) -> Option<IpAddr> {
        let address = self.network.ip();
        let is_one_address = self.network == IpNetwork::from(address);
        (is_one_address && !self.has_other_labels).then_some(address)
    }
}
