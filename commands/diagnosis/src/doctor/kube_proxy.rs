//! The rules of kube-proxy in each of its modes and address families.

use netlink::nft::{Family, IpFamily, Table};

use super::context::Context;
use crate::packet_filter::LegacyProxyTables;

/// The chain of the mode `iptables` with the rules of all Services. The mode `ipvs` has it too.
pub const CHAIN: &str = "KUBE-SERVICES";
const IPVS_INTERFACE: &str = "kube-ipvs0";

/// Objects of kube-proxy in the kernel.
pub struct Objects {
    pub mode: &'static str,
    /// `Inet` for both.
    pub family: Family,
    /// A description of the objects.
    pub name: String,
    /// The command that removes them.
    pub removal: String,
    /// Whether their chain or table has no content.
    pub is_empty: bool,
}

/// What exists on this node.
#[derive(Default)]
pub struct Found {
    pub objects: Vec<Objects>,
    /// The legacy variants of iptables with a table `nat` that cannot be read.
    pub unreadable: Vec<String>,
}

pub fn find(context: &mut Context) -> Found {
    let mut found = Found::default();
    for ip_family in IpFamily::ALL {
        let (family, nft_family, program) = ip_family.choose(
            (Family::Ipv4, "ip", "iptables"),
            (Family::Ipv6, "ip6", "ip6tables"),
        );
        let table = |name| Table { family, name };
        if let Ok(Some(_)) = context.nft.chain(table("nat"), CHAIN) {
            let rules = context.nft.rule_handles(table("nat"), CHAIN);
            let is_empty = rules.is_ok_and(|rules| rules.is_empty());
            let objects = chains(family, &format!("{program}-nft"), is_empty);
            found.objects.push(objects);
        }
        if context.nft.has_table(table("kube-proxy")).unwrap_or(false) {
            let chains = context.nft.chains(table("kube-proxy"));
            found.objects.push(Objects {
                mode: "nftables",
                family,
                name: format!("the table {nft_family} kube-proxy"),
                removal: format!("nft delete table {nft_family} kube-proxy"),
                is_empty: chains.is_ok_and(|chains| chains.is_empty()),
            });
        }
        let legacy = format!("{program}-legacy");
        match LegacyProxyTables::read(ip_family).map(|tables| tables?.chain_length(CHAIN)) {
            Ok(Some(length)) => found.objects.push(chains(family, &legacy, length == 0)),
            Ok(None) => {}
            Err(_) => found.unreadable.push(legacy),
        }
    }
    if let Ok(Some(_)) = context.route.link(IPVS_INTERFACE) {
        found.objects.push(Objects {
            mode: "ipvs",
            family: Family::Inet,
            name: format!("the interface {IPVS_INTERFACE} and the virtual servers"),
            removal: format!("ip link delete {IPVS_INTERFACE}; ipvsadm --clear"),
            is_empty: false,
        });
    }
    found
}

/// The kubelet's own chains are kept.
fn chains(family: Family, program: &str, is_empty: bool) -> Objects {
    let filter = "awk '!/KUBE-/ || /KUBE-(FIREWALL|KUBELET|IPTABLES)/'";
    Objects {
        mode: "iptables",
        family,
        name: format!("the chains of {program}"),
        removal: format!("{program}-save | {filter} | {program}-restore"),
        is_empty,
    }
}
