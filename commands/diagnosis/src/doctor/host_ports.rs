//! Rules of the reference `portmap` that capture the host port of one of our pods. A former pod
//! network leaves them behind if a pod ends without DEL, or if they are in iptables-legacy.

use std::net::IpAddr;

use base::IpFamily;
use foreign_rules::{LegacyTable, NatRule, nat_rules};
use netlink::nft::{self, Family, Hook, Table};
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
/// With this chain, our IPv4 ports come first whatever the priority of [`OWN_CHAIN`].
const OWN_IPV4_CHAIN: &str = "portmap-ipv4-prerouting";
/// The chain of the reference plugin that jumps to one chain for each container.
const DNAT_CHAIN: &str = "CNI-HOSTPORT-DNAT";

/// A rule of the reference plugin.
struct ReferenceRule {
    rule: NatRule,
    location: String,
    /// The command that removes the rule.
    removal: String,
}

/// `None` unless there are host ports, and other NAT rules take precedence over them.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    // The checks `forwarding` and `leases` report these failures.
    let own_chain = context.nft.chain(PLUGINS_TABLE, OWN_CHAIN).ok()??;
    let inventory = Inventory::read(&mut context.route, context.config).ok()?;
    if own_chain.priority < Hook::DNAT_PREROUTING.priority() {
        return None;
    }
    let ipv4_chain = context.nft.chain(PLUGINS_TABLE, OWN_IPV4_CHAIN).ok()?;
    let rules = match reference_rules(&mut context.nft) {
        Ok(rules) => rules,
        Err(error) => return Some(vec![NodeProblem::unknown("host ports", error)]),
    };
    let mut problems = Vec::new();
    for pod in runtime::local().attachments(&context.config.network) {
        for address in inventory.addresses_of(&pod.attachment) {
            if address.is_ipv4() && ipv4_chain.is_some() {
                continue;
            }
            for mapping in PortMapping::all_of(&pod) {
                problems.extend(
                    rules
                        .iter()
                        .filter_map(|rule| rule.capture(&mapping, address)),
                );
            }
        }
    }
    Some(problems)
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
    let chains: Vec<&String> = all
        .iter()
        .filter(|rule| rule.chain == DNAT_CHAIN)
        .flat_map(|rule| &rule.targets)
        .collect();
    all.iter()
        .filter(|rule| chains.contains(&&rule.chain))
        .map(|rule| ReferenceRule {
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
                location: format!("the nftables chain {name}"),
                removal: format!("nft delete rule {name} handle {}", listed.handle),
            });
        }
    }
    Ok(rules)
}

impl ReferenceRule {
    /// The problem if this rule sends the mapping's connections elsewhere than to `pod`.
    fn capture(&self, mapping: &PortMapping, pod: IpAddr) -> Option<NodeProblem> {
        let rule = &self.rule;
        let target = rule.translations.first()?;
        let has_port = rule.port == Some(mapping.host_port)
            && rule.protocol == Some(mapping.protocol.number());
        let has_address = mapping.host_ip.is_none_or(|own| {
            own.is_ipv4() == pod.is_ipv4()
                && (own.is_unspecified() || rule.destination.is_none_or(|other| other == own))
        });
        let leads_elsewhere = target.is_ipv4() == pod.is_ipv4()
            && (target.ip(), target.port()) != (pod, mapping.container_port);
        if !(has_port && has_address && leads_elsewhere) {
            return None;
        }
        Some(NodeProblem::error(
            format!(
                "host port {}/{}",
                mapping.host_port,
                mapping.protocol.keyword()
            ),
            format!(
                "a rule that another network left in {} sends it to {target} instead of the pod {pod}",
                self.location
            ),
            &self.removal,
        ))
    }
}
