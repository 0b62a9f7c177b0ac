//! Converts an attachment's port mappings into nftables elements and chains.

use std::collections::HashSet;
use std::net::IpAddr;

use base::IpFamily;
use cni::{AddResult, Call, Error, Result, identity};
use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Op};
use netlink::{Handle, Link};

use super::condition::Conditions;
use super::conf::{Mapping, PortmapConf, mappings};
use super::early::EarlyPorts;
use super::table::{self, Location, PortMaps};
use crate::shared::error::kernel;
use crate::shared::interface::check::attachment_ips;
use crate::shared::rules;

/// The host ports of one attachment.
#[derive(Debug)]
pub struct Plan {
    /// The comment on all of the attachment's elements.
    pub owner: String,
    /// One entry for each mapping, host address and address family.
    pub entries: Vec<HostPort>,
    /// At most one for each address family; none with the default settings.
    pub policies: Vec<Policy>,
    /// The mark bit of packets to be masqueraded; `None` without `snat`.
    pub mark_bit: Option<u8>,
    /// The link through which the host reaches the pod, if host ports on 127.0.0.1 are enabled.
    pub localhost_link: Option<String>,
    pub early: EarlyPorts,
}

#[derive(Debug)]
pub struct HostPort {
    /// Where the elements are stored while the mapping is active.
    pub active: Location,
    /// Where the elements are stored while another network of the same container holds the host
    /// port; see [`Location::standby`].
    pub standby: Location,
    /// The pod's address and port.
    pub target: (IpAddr, u16),
    /// The link through which the host reaches the pod: packets that arrive on it are masqueraded.
    /// `None` if a policy decides this, or without `snat`.
    pub hairpin_link: Option<String>,
    /// How error messages refer to the port, such as `80/tcp of 192.0.2.1`.
    pub name: String,
}

/// A chain that packets pass before they are sent to the pod.
#[derive(Debug)]
pub struct Policy {
    pub family: IpFamily,
    pub chain: String,
    pub rules: Vec<Expr>,
    pub conditions: Option<Conditions>,
    /// Marks the packets that are to be masqueraded.
    pub mark_rule: Option<Expr>,
}

impl Plan {
    /// The plan for the port mappings of `call`; `None` if there are none.
    ///
    /// # Errors
    /// Code 7 for an invalid configuration.
    pub fn of(call: &Call, previous: &AddResult) -> Result<Option<Self>> {
        let mappings = mappings(call)?;
        let conf = PortmapConf::of(call)?;
        if mappings.is_empty() {
            return Ok(None);
        }
        reject_reserved(&conf, &mappings)?;
        let owner = rules::owner_comment(call);
        let addresses = pod_addresses(call, previous);
        let links = if conf.snat {
            links_to(addresses)?
        } else {
            [None, None]
        };
        let mut entries = Vec::new();
        let mut policies = Vec::new();
        for (address, link) in addresses.iter().zip(&links) {
            let Some(address) = address else { continue };
            let family = IpFamily::of(address.ip());
            if !mappings.iter().any(|mapping| mapping.applies_to(family)) {
                continue;
            }
            let conditions = conf.conditions(family)?;
            let is_default = conf.has_default_snat() && conditions.is_none();
            for mapping in mappings.iter().filter(|it| it.applies_to(family)) {
                let hairpin_link = link.clone().filter(|_| is_default);
                entries.push(entry(mapping, address.ip(), hairpin_link));
            }
            if !is_default {
                let mark_rule = mark_rule(&conf, link.as_deref());
                policies.extend(policy(&owner, family, conditions, mark_rule));
            }
        }
        remove_duplicates(&mut entries);
        if entries.is_empty() {
            return Ok(None);
        }
        // Only IPv4 can route loopback traffic over another link.
        let [localhost_link, _] = links;
        Ok(Some(Self {
            owner,
            entries,
            policies,
            mark_bit: conf.snat.then_some(conf.mark_bit),
            localhost_link,
            early: EarlyPorts::of(call),
        }))
    }

    /// The policy for the entries in `maps`.
    pub fn policy(&self, maps: &PortMaps) -> Option<&Policy> {
        let mut policies = self.policies.iter();
        policies.find(|policy| policy.family == maps.service.family)
    }

    /// The conditions for the address family of `entry`.
    pub fn conditions(&self, entry: &HostPort) -> Option<&Conditions> {
        self.policy(entry.active.maps)?.conditions.as_ref()
    }
}

/// The pod's first IPv4 address and its first IPv6 address.
pub fn pod_addresses(call: &Call, previous: &AddResult) -> [Option<IpNetwork>; 2] {
    IpFamily::ALL.map(|family| {
        let mut addresses = attachment_ips(call, previous).map(|ip| ip.address);
        addresses.find(|address| IpFamily::of(address.ip()) == family)
    })
}

/// Fails with code 7 if a mapping has a host port that the node itself uses.
fn reject_reserved(conf: &PortmapConf, mappings: &[Mapping]) -> Result<()> {
    for mapping in mappings {
        if conf
            .reserved_ports
            .contains(&(mapping.protocol, mapping.host_port))
        {
            return Err(Error::invalid_config(format!(
                "host port {}/{} is used by the node itself (\"reservedPorts\"): use another hostPort",
                mapping.host_port,
                mapping.protocol.keyword()
            )));
        }
    }
    Ok(())
}

/// The links through which the host reaches the addresses; `None` for an address that is local or
/// has no route.
fn links_to(addresses: [Option<IpNetwork>; 2]) -> Result<[Option<String>; 2]> {
    let mut host = Handle::new().map_err(kernel)?;
    // Usually both addresses are reached through the same link.
    let mut last: Option<Link> = None;
    let mut links = [None, None];
    for (address, link) in addresses.into_iter().zip(&mut links) {
        let Some(address) = address else { continue };
        let Some(hop) = host.route_to(address.ip()).map_err(kernel)? else {
            continue;
        };
        if hop.local {
            continue;
        }
        if last.as_ref().is_none_or(|link| link.index != hop.dev) {
            last = host.link_by_index(hop.dev).map_err(kernel)?;
        }
        *link = last.as_ref().map(|link| link.name.clone());
    }
    Ok(links)
}

/// The entry for one address of the pod.
fn entry(mapping: &Mapping, address: IpAddr, hairpin_link: Option<String>) -> HostPort {
    let protocol = mapping.protocol;
    let port = mapping.host_port;
    let host_ip = mapping.specific_host_ip();
    let name = format!("{port}/{}", protocol.keyword());
    HostPort {
        active: match host_ip {
            None => Location::on_all_addresses(IpFamily::of(address), protocol.number(), port),
            Some(ip) => Location::on_address(ip, protocol.number(), port),
        },
        standby: Location::standby(address, protocol.number(), port),
        target: (address, mapping.container_port),
        hairpin_link,
        name: match host_ip {
            None => name,
            Some(ip) => format!("{name} of {ip}"),
        },
    }
}

/// Keeps only the first entry for each host port. The first one also wins with the reference
/// plugin.
fn remove_duplicates(entries: &mut Vec<HostPort>) {
    let mut seen = HashSet::new();
    entries.retain(|entry| seen.insert((entry.active.maps.targets, entry.active.key.clone())));
}

/// The rule that marks packets for masquerading; `link` leads to the pod.
fn mark_rule(conf: &PortmapConf, link: Option<&str>) -> Option<Expr> {
    let mark = Expr::set_mark_bits(1 << conf.mark_bit);
    if !conf.snat {
        None
    } else if conf.masq_all {
        Some(mark)
    } else {
        link.map(|link| Expr::input_interface(link, Op::Equal).then(mark))
    }
}

/// Builds the policy for one address family, or returns `None` if it would be empty. The policy
/// marks packets for masquerading, and lets packets that fail the conditions skip translation by
/// accepting them.
fn policy(
    owner: &str,
    family: IpFamily,
    conditions: Option<Conditions>,
    mark_rule: Option<Expr>,
) -> Option<Policy> {
    let mut rules = Vec::new();
    if let Some(conditions) = &conditions {
        // `accept` leaves the base chain before the translation; `return` carries on to it.
        for exclusion in &conditions.exclusions {
            rules.push(exclusion.clone().then(Expr::accept()));
        }
        for alternative in &conditions.alternatives {
            if let Some(rule) = &mark_rule {
                rules.push(alternative.clone().then(rule.clone()));
            }
            rules.push(alternative.clone().then(Expr::return_from_chain()));
        }
        rules.push(Expr::accept());
    } else {
        rules.push(mark_rule.clone()?);
    }
    Some(Policy {
        family,
        chain: table::policy_chain(&identity::digest(owner, 16), family),
        rules,
        conditions,
        mark_rule,
    })
}
