//! Finds kube-proxy's rules, for each of its modes and address families.

use netlink::nft::{Family, IpFamily, Table};

use super::context::Context;
use crate::legacy_proxy::LegacyProxyTables;

/// The chain that holds the rules for all Services in `iptables` mode. It also exists in `ipvs`
/// mode.
pub const CHAIN: &str = "KUBE-SERVICES";
const IPVS_INTERFACE: &str = "kube-ipvs0";

/// The kernel objects that belong to one kube-proxy mode.
pub struct ProxyObjects {
    pub mode: &'static str,
    /// The address family of the objects; `Inet` for both families.
    pub family: Family,
    /// A description of the objects.
    pub name: String,
    /// The command that removes the objects.
    pub removal: String,
    /// Whether the chain or table is empty.
    pub is_empty: bool,
}

/// The kube-proxy objects that exist on this node.
#[derive(Default)]
pub struct ProxyInventory {
    pub objects: Vec<ProxyObjects>,
    /// The iptables-legacy binaries whose `nat` table could not be read.
    pub unreadable: Vec<String>,
}

/// Looks for the objects of every kube-proxy mode, in both address families.
pub fn find(context: &mut Context) -> netlink::Result<ProxyInventory> {
    let mut found = ProxyInventory::default();
    for ip_family in IpFamily::ALL {
        let family = ip_family.choose(Family::Ipv4, Family::Ipv6);
        let program = ip_family.choose("iptables", "ip6tables");

        // `iptables` mode, with the nftables backend.
        let nat = Table::new(family, "nat");
        if context.nft.chain(nat, CHAIN)?.is_some() {
            let rules = context.nft.rule_handles(nat, CHAIN)?;
            let is_empty = rules.is_empty();
            found
                .objects
                .push(iptables_chains(family, &format!("{program}-nft"), is_empty));
        }

        // `nftables` mode.
        let own_table = Table::new(family, "kube-proxy");
        if context.nft.has_table(own_table)? {
            let chains = context.nft.chains(own_table)?;
            let nft_family = ip_family.choose("ip", "ip6");
            found.objects.push(ProxyObjects {
                mode: "nftables",
                family,
                name: format!("the table {nft_family} kube-proxy"),
                removal: format!("nft delete table {nft_family} kube-proxy"),
                is_empty: chains.is_empty(),
            });
        }

        // `iptables` mode, with the legacy backend.
        let legacy = format!("{program}-legacy");
        match LegacyProxyTables::read(ip_family) {
            Ok(tables) => {
                if let Some(length) = tables.and_then(|tables| tables.chain_length(CHAIN)) {
                    let is_empty = length == 0;
                    found
                        .objects
                        .push(iptables_chains(family, &legacy, is_empty));
                }
            }
            // The `services` check reports this, and suggests a command that shows the table or the
            // error.
            Err(_) => found.unreadable.push(legacy),
        }
    }
    if context.route.link(IPVS_INTERFACE)?.is_some() {
        found.objects.push(ProxyObjects {
            mode: "ipvs",
            family: Family::Inet,
            name: format!("the interface {IPVS_INTERFACE} and the virtual servers"),
            removal: format!("ip link delete {IPVS_INTERFACE}; ipvsadm --clear"),
            is_empty: false,
        });
    }
    Ok(found)
}

/// Describes kube-proxy's chains in `program`'s tables. The removal command keeps the kubelet's
/// chains.
fn iptables_chains(family: Family, program: &str, is_empty: bool) -> ProxyObjects {
    let filter = "awk '!/KUBE-/ || /KUBE-(FIREWALL|KUBELET|IPTABLES)/'";
    ProxyObjects {
        mode: "iptables",
        family,
        name: format!("the chains of {program}"),
        removal: format!("{program}-save | {filter} | {program}-restore"),
        is_empty,
    }
}
