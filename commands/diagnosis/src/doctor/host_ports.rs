//! NAT rules that compete with the host port of one of our pods.
//!
//! Rules of the reference `portmap` capture such a port. A former pod network leaves them behind if
//! a pod ends without DEL, or if they are in iptables-legacy. Conversely, the *early* ports of
//! Docker's and podman's containers override the administrator's port forwards.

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

const PLUGINS_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_cni",
};
/// The base chain of our host ports.
const OWN_CHAIN: &str = "hostports_prerouting";
/// The sets of the early IPv4 and IPv6 ports, for all host addresses and for a given one.
const EARLY_SETS: [[&str; 2]; 2] = [
    ["hostport_early4", "hostip_early4"],
    ["hostport_early6", "hostip_early6"],
];
const EARLY_PRIORITY: i32 = Hook::DNAT_PREROUTING.priority() - 1;
/// How the tables and chains of container runtimes and pod networks begin, in lower case.
const CONTAINER_RULES: [&str; 7] = [
    "cni-", "cni_", "docker", "heddle", "kube-", "netavark", "nv_",
];
/// The chain of the reference plugin that jumps to one chain for each container.
const DNAT_CHAIN: &str = "CNI-HOSTPORT-DNAT";

/// A rule of the reference plugin.
struct ReferenceRule {
    rule: NatRule,
    /// The comment that contains the ID of the rule's container.
    owner: String,
    location: String,
    /// The command that removes the rule.
    removal: String,
}

/// A mapping for one address of a pod.
struct PodPort {
    mapping: PortMapping,
    pod: IpAddr,
    container_id: String,
}

/// `None` unless there are host ports.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    // The checks `forwarding` and `leases` report these failures.
    let own_chain = context.nft.chain(PLUGINS_TABLE, OWN_CHAIN).ok()??;
    let inventory = Inventory::read(&mut context.route, context.config).ok()?;
    let mut ports = Vec::new();
    for attached in runtime::local().attachments(&context.config.network) {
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
    let problems = find_problems(context, &ports, own_chain.priority);
    Some(problems.unwrap_or_else(|error| vec![NodeProblem::unknown("host ports", error)]))
}

/// `priority` is that of [`OWN_CHAIN`]. An earlier release may have made all ports early.
fn find_problems(
    context: &mut Context,
    ports: &[PodPort],
    priority: i32,
) -> netlink::Result<Vec<NodeProblem>> {
    let mut early_elements = HashSet::new();
    for set in EARLY_SETS.into_iter().flatten() {
        let elements = context.nft.elements(PLUGINS_TABLE, set)?;
        early_elements.extend(elements.into_iter().map(|element| (set, element.key)));
    }
    let (early, late): (Vec<_>, Vec<_>) = ports.iter().partition(|port| {
        priority == EARLY_PRIORITY || early_elements.contains(&port.early_element())
    });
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
        // One overridden port is enough to name a rule.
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

    /// The host address; `None` for all.
    fn host_ip(&self) -> Option<IpAddr> {
        self.mapping.host_ip.filter(|ip| !ip.is_unspecified())
    }

    /// The set and the key that the port has if it is early.
    fn early_element(&self) -> (&'static str, Key) {
        let [ipv4, ipv6] = EARLY_SETS;
        let [on_all, on_one] = IpFamily::of(self.pod).choose(ipv4, ipv6);
        let (protocol, port) = (self.mapping.protocol.number(), self.mapping.host_port);
        match self.host_ip() {
            None => (on_all, Key::service(protocol, port)),
            Some(ip) => (on_one, Key::service_at(ip, protocol, port)),
        }
    }

    /// The problem if this early port takes connections that `forward` is meant for.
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

/// The rules in the containers' chains, among all rules of the table `nat`.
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
    /// The comment is the ID in nftables, and ends with the quoted ID in iptables.
    fn is_for(&self, container_id: &str) -> bool {
        self.owner == container_id || self.owner.ends_with(&format!("id: \"{container_id}\""))
    }

    /// The problem if this rule sends the mapping's connections elsewhere than to `pod`.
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
                "a rule that another network left in {} sends it to {target} instead of the pod {pod}",
                self.location
            ),
            &self.removal,
        ))
    }
}
