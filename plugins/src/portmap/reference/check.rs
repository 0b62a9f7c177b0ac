//! CHECK for a pod whose ports the reference plugin has mapped, in iptables-nft, in iptables-legacy
//! or with its nftables backend.

use std::net::{IpAddr, SocketAddr};

use base::IpFamily;
use cni::{AddResult, Call, Result};
use foreign_rules::{LegacyTable, NatRule, nat_rules, reachable_chains};
use netlink::nft::Handle;

use super::{DNAT_CHAIN, MASQUERADE_CHAIN, chain_name};
use crate::portmap::conf::{Mapping, PortmapConf, mappings};
use crate::portmap::plan::pod_addresses;
use crate::shared::interface::check::check_failed;
use crate::shared::{reference, rules};

/// The base chains used by iptables and by the nftables backend, respectively.
const BASE_CHAINS: [[&str; 2]; 2] = [["PREROUTING", "OUTPUT"], ["prerouting", "output"]];

/// Checks the reference plugin's rules for the attachment. Returns false if there are none.
///
/// # Errors
/// Code 999 if a host port doesn't lead to the pod, or the pod's masquerading rules are missing.
pub fn check(call: &Call, previous: &AddResult) -> Result<bool> {
    let owner = Owner {
        chain: chain_name(&call.conf.name, &call.attachment),
        container_id: &call.attachment.container_id,
    };
    let mappings = mappings(call)?;
    let mut nft = rules::open().ok();
    let mut families = Vec::new();
    for address in pod_addresses(call, previous).into_iter().flatten() {
        let mut tables = tables(nft.as_mut(), IpFamily::of(address.ip()));
        tables.retain(|rules| rules.iter().any(|rule| owner.has(rule)));
        families.push((address.ip(), tables));
    }
    if families.iter().all(|(_, tables)| tables.is_empty()) {
        return Ok(false);
    }
    let has_snat = PortmapConf::of(call)?.snat;
    for (pod, tables) in &families {
        let family = IpFamily::of(*pod);
        for mapping in mappings.iter().filter(|it| it.applies_to(family)) {
            let table = tables
                .iter()
                .find(|rules| owner.leads_to_pod(rules, mapping, *pod));
            let problem = match table {
                None => "does not lead to the pod",
                Some(rules) if has_snat && !owner.is_masqueraded(rules) => "is not masqueraded",
                Some(_) => continue,
            };
            return Err(check_failed(format!(
                "host port {}/{} {problem}: see the reference plugin's rules in the {DNAT_CHAIN} chain or the cni_hostport table",
                mapping.host_port,
                mapping.protocol.keyword()
            )));
        }
    }
    Ok(true)
}

/// The rules of each table that the reference plugin may have used for this family. Unreadable
/// tables are left out: the kernel may lack nftables, and a user namespace can hide iptables-legacy.
fn tables(nft: Option<&mut Handle>, family: IpFamily) -> Vec<Vec<NatRule>> {
    let mut tables = Vec::new();
    if let Some(nft) = nft {
        for [ipv4, ipv6] in ["nat", "cni_hostport"].map(reference::tables) {
            tables.extend(nat_rules(nft, family.choose(ipv4, ipv6)).ok());
        }
    }
    if let Ok(Some(legacy)) = LegacyTable::read(family, "nat") {
        tables.push(legacy.nat_rules());
    }
    tables
}

/// Identifies a container's rules: by their chain in iptables, and by their comment in nftables.
struct Owner<'a> {
    chain: String,
    container_id: &'a str,
}

impl Owner<'_> {
    fn has(&self, rule: &NatRule) -> bool {
        rule.chain == self.chain || rule.comment == self.container_id
    }

    /// Whether the container has a DNAT rule for the mapping that is reachable from both base
    /// chains.
    fn leads_to_pod(&self, rules: &[NatRule], mapping: &Mapping, pod: IpAddr) -> bool {
        let target = SocketAddr::new(pod, mapping.container_port);
        let translation = rules.iter().find(|rule| {
            self.has(rule)
                && rule.protocol == Some(mapping.protocol.number())
                && rule.port == Some(mapping.host_port)
                && rule.destination == mapping.specific_host_ip()
                && rule.translations == [target]
        });
        translation.is_some_and(|rule| {
            let reaches = |base: &&str| reachable_chains(rules, base).contains(&*rule.chain);
            BASE_CHAINS.iter().any(|bases| bases.iter().all(reaches))
        })
    }

    /// In iptables, the container's chain jumps to another one that marks packets for masquerading.
    fn is_masqueraded(&self, rules: &[NatRule]) -> bool {
        let mut own = rules.iter().filter(|rule| self.has(rule));
        own.any(|rule| rule.chain == MASQUERADE_CHAIN || !rule.targets.is_empty())
    }
}
