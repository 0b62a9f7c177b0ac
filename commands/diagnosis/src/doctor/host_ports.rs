//! Finds NAT rules that compete with our pods' host ports.
//!
//! Rules from the reference `portmap` plugin can capture a host port. A previous pod network leaves
//! them behind if a pod exits without DEL, or if they are in iptables-legacy. Conversely, the host
//! ports of Docker and podman containers are *early*: they are translated before the standard DNAT
//! priority, so they override the administrator's port forwards.

use std::collections::HashSet;
use std::net::IpAddr;

use base::IpFamily;
use foreign_rules::{LegacyTable, NatRule, PortForward, nat_rules, port_forwards};
use netlink::nft::{self, Family, Hook, Key, Table};
use node_host::port_mapping::PortMapping;
use node_host::runtime;

use super::context::Context;
use super::problem::NodeProblem;
use crate::inventory::Inventory;

const PLUGINS_TABLE: Table = Table::new(Family::Inet, "heddle_cni");
/// The base chain for our host ports.
const OWN_CHAIN: &str = "hostports_prerouting";
/// The sets that hold the early IPv4 and IPv6 ports. Each family has one set for ports on all host
/// addresses and one for ports on a specific address.
const EARLY_SETS: [[&str; 2]; 2] = [
    ["hostport_early4", "hostip_early4"],
    ["hostport_early6", "hostip_early6"],
];
const EARLY_PRIORITY: i32 = Hook::DNAT_PREROUTING.priority() - 1;
/// Lowercase prefixes of the table and chain names that container runtimes and pod networks use.
const CONTAINER_RULES: [&str; 7] = [
    "cni-", "cni_", "docker", "heddle", "kube-", "netavark", "nv_",
];
/// The reference plugin's chain that jumps to the per-container chains.
const DNAT_CHAIN: &str = "CNI-HOSTPORT-DNAT";

/// A rule created by the reference plugin.
struct ReferenceRule {
    rule: NatRule,
    /// The rule's comment, which contains its container's ID.
    owner: String,
    location: String,
    /// The command that removes the rule.
    removal: String,
}

/// A port mapping for one of a pod's addresses.
struct PodPort {
    mapping: PortMapping,
    pod: IpAddr,
    container_id: String,
}

/// Returns `None` unless there are host ports.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    // The `forwarding` and `leases` checks report these errors.
    context.nft.chain(PLUGINS_TABLE, OWN_CHAIN).ok()??;
    let inventory = Inventory::read(&mut context.route, context.config).ok()?;
    let mut ports = Vec::new();
    for attached in runtime::attachments(&context.config.network) {
        for pod in inventory.addresses_of(&attached.attachment) {
            let mappings = PortMapping::all_of(&attached).into_iter();
            ports.extend(mappings.map(|mapping| PodPort {
                mapping,
                pod,
                container_id: attached.attachment.container_id.clone(),
            }));
        }
    }
    ports.retain(PodPort::has_one_family);
    let problems = find_problems(context, &ports);
    Some(problems.unwrap_or_else(|error| vec![NodeProblem::unknown("host ports", error)]))
}

fn find_problems(context: &mut Context, ports: &[PodPort]) -> netlink::Result<Vec<NodeProblem>> {
    let mut early_elements = HashSet::new();
    for set in EARLY_SETS.into_iter().flatten() {
        let elements = context.nft.elements(PLUGINS_TABLE, set)?;
        early_elements.extend(elements.into_iter().map(|element| (set, element.key)));
    }
    let (early, late): (Vec<_>, Vec<_>) = ports
        .iter()
        .partition(|port| early_elements.contains(&port.early_element()));
    let mut problems = Vec::new();
    let rules = reference_rules(&mut context.nft)?;
    for port in late {
        // nerdctl and podman 4 publish a port on each of the container's networks.
        let foreign = rules.iter().filter(|rule| !rule.is_for(&port.container_id));
        problems.extend(foreign.filter_map(|rule| rule.capture(&port.mapping, port.pod)));
    }
    if early.is_empty() {
        return Ok(problems);
    }
    let addresses = context.route.addresses(None)?;
    let is_local = |ip| addresses.iter().any(|address| address.network.ip() == ip);
    let mut forwards = port_forwards(&mut context.nft, EARLY_PRIORITY, is_for_containers)?;
    forwards.retain(|forward| forward.destination.is_none_or(is_local));
    for forward in &forwards {
        // Report each rule once, even if several ports override it.
        problems.extend(early.iter().find_map(|port| port.overrides(forward)));
    }
    Ok(problems)
}

fn is_for_containers(table_or_chain: &str) -> bool {
    let name = table_or_chain.to_ascii_lowercase();
    CONTAINER_RULES
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

impl PodPort {
    /// False if the mapping is for a host address of the other family.
    fn has_one_family(&self) -> bool {
        self.mapping
            .host_ip
            .is_none_or(|ip| ip.is_ipv4() == self.pod.is_ipv4())
    }

    /// The host address, or `None` for all addresses.
    fn host_ip(&self) -> Option<IpAddr> {
        self.mapping.host_ip.filter(|ip| !ip.is_unspecified())
    }

    /// The set and key under which this port is stored if it is early.
    fn early_element(&self) -> (&'static str, Key) {
        let [ipv4, ipv6] = EARLY_SETS;
        let [on_all, on_one] = IpFamily::of(self.pod).choose(ipv4, ipv6);
        let (protocol, port) = (self.mapping.protocol.number(), self.mapping.host_port);
        match self.host_ip() {
            None => (on_all, Key::service(protocol, port)),
            Some(ip) => (on_one, Key::service_at(ip, protocol, port)),
        }
    }

    /// Returns a problem if this early port takes connections that are meant for `forward`.
    fn overrides(&self, forward: &PortForward) -> Option<NodeProblem> {
        let has_family = forward
            .family
            .is_none_or(|family| family == IpFamily::of(self.pod));
        // No other machine reaches a port on a loopback address.
        let has_address = self.host_ip().is_none_or(|own| {
            !own.is_loopback() && forward.destination.is_none_or(|other| other == own)
        });
        let has_port = forward.is_for(self.mapping.protocol.number(), self.mapping.host_port);
        if !(has_family && has_address && has_port) {
            return None;
        }
        let address = forward.destination.map(|ip| format!(" for {ip}"));
        Some(NodeProblem::warning(
            subject(&self.mapping),
            format!(
                "the container {} gets its connections instead of the NAT rule{} in the chain {}",
                self.pod,
                address.unwrap_or_default(),
                forward.chain.escape_debug()
            ),
            format!(
                "publish the port on another address (-p ADDRESS:{}:{}), or move the rule to an nftables chain with a priority below {EARLY_PRIORITY}",
                self.mapping.host_port, self.mapping.container_port
            ),
        ))
    }
}

fn subject(mapping: &PortMapping) -> String {
    format!(
        "host port {}/{}",
        mapping.host_port,
        mapping.protocol.keyword()
    )
}

fn reference_rules(nft: &mut nft::Handle) -> netlink::Result<Vec<ReferenceRule>> {
    let mut rules = Vec::new();
    for family in IpFamily::ALL {
        let iptables = family.choose("iptables", "ip6tables");
        let nat = table(family, "nat");
        if nft.chain(nat, DNAT_CHAIN)?.is_some() {
            rules.extend(in_iptables(
                &format!("{iptables}-nft"),
                &nat_rules(nft, nat)?,
            ));
        }
        if let Some(legacy) = LegacyTable::read(family, "nat")? {
            rules.extend(in_iptables(
                &format!("{iptables}-legacy"),
                &legacy.nat_rules(),
            ));
        }
        rules.extend(in_nftables(nft, family)?);
    }
    Ok(rules)
}

fn table(family: IpFamily, name: &'static str) -> Table {
    Table {
        family: family.choose(Family::Ipv4, Family::Ipv6),
        name,
    }
}

/// Picks the rules in the per-container chains out of `all`, the rules in the `nat` table.
fn in_iptables(program: &str, all: &[NatRule]) -> Vec<ReferenceRule> {
    let jumps: Vec<&NatRule> = all.iter().filter(|rule| rule.chain == DNAT_CHAIN).collect();
    let jump_to = |chain| jumps.iter().find(|jump| jump.targets.contains(chain));
    all.iter()
        .filter_map(|rule| Some((rule, jump_to(&rule.chain)?)))
        .map(|(rule, jump)| ReferenceRule {
            owner: jump.comment.clone(),
            location: format!("{DNAT_CHAIN} of {program}"),
            removal: format!("{program} -t nat -F {}", rule.chain.escape_debug()),
            rule: rule.clone(),
        })
        .collect()
}

/// The rules of the plugin's nftables backend.
fn in_nftables(nft: &mut nft::Handle, family: IpFamily) -> netlink::Result<Vec<ReferenceRule>> {
    let table = table(family, "cni_hostport");
    let all = nat_rules(nft, table)?;
    let mut rules = Vec::new();
    for chain in ["hostports", "hostip_hostports"] {
        let name = format!("{} {} {chain}", family.choose("ip", "ip6"), table.name);
        let in_chain = all.iter().filter(|rule| rule.chain == chain);
        for (rule, listed) in in_chain.zip(nft.rule_handles(table, chain)?) {
            rules.push(ReferenceRule {
                rule: rule.clone(),
                owner: rule.comment.clone(),
                location: format!("the nftables chain {name}"),
                removal: format!("nft delete rule {name} handle {}", listed.handle),
            });
        }
    }
    Ok(rules)
}

impl ReferenceRule {
    /// In nftables, the comment is just the container ID. In iptables, it ends with the quoted ID.
    fn is_for(&self, container_id: &str) -> bool {
        self.owner == container_id || self.owner.ends_with(&format!("id: \"{container_id}\""))
    }

    /// Returns a problem if this rule sends the mapping's connections anywhere other than `pod`.
    fn capture(&self, mapping: &PortMapping, pod: IpAddr) -> Option<NodeProblem> {
        let rule = &self.rule;
        let target = rule.translations.first()?;
        let has_port = rule.port == Some(mapping.host_port)
            && rule.protocol == Some(mapping.protocol.number());
        let has_address = mapping.host_ip.is_none_or(|own| {
            own.is_unspecified() || rule.destination.is_none_or(|other| other == own)
        });
        let leads_elsewhere = target.is_ipv4() == pod.is_ipv4()
            && (target.ip(), target.port()) != (pod, mapping.container_port);
        if !(has_port && has_address && leads_elsewhere) {
            return None;
        }
        Some(NodeProblem::error(
            subject(mapping),
            format!(
                "a rule that another network left in {} sends it to {target} instead of {pod}",
                self.location
            ),
            &self.removal,
        ))
    }
}
