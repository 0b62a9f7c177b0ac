//! Chains, sets and maps for host ports in the table `inet heddle_cni`. These objects are the same
//! on every node.
//!
//! Packets for a local address go through the `hostports` chain. It looks up the protocol and
//! destination port twice: first together with the destination address (for mappings with a
//! `hostIP`), then without it. Each lookup has three steps:
//!
//! 1. The policy map, for pods with non-default settings: the pod's chain marks the packet for
//!    masquerading, or accepts it without translation.
//! 2. The hairpin set, whose key also includes the input interface: a packet that will go back out
//!    of the link it came from is marked for masquerading.
//! 3. The target map: destination NAT to the pod's address and port.
//!
//! So neither the per-packet cost nor the cost of ADD depends on the number of mappings. Only
//! policies use jumps, because the kernel revalidates all of a table's jumps whenever one is added.

use std::net::{IpAddr, Ipv6Addr};

use base::IpFamily;
use std::net::SocketAddr;

use netlink::nft::{
    ChainInfo, DataMap, Expr, Handle, Hook, Key, Op, ServiceKey, Transaction, Type, Value,
};

use super::conf::DEFAULT_MARK_BIT;
use crate::shared::shared_table::{TABLE, TablePart};
use crate::shared::subnet::LOOPBACK_V4;

/// Base chain for packets from other links. If it exists, all objects of [`create`] exist.
pub const PREROUTING: &str = "hostports_prerouting";
/// Base chain for packets sent by the host itself.
pub const OUTPUT: &str = "hostports_output";
/// Our base chains run just after other programs' NAT rules. At the standard priority, whichever
/// chain was created last would win.
const PREROUTING_HOOK: Hook = Hook::DNAT_PREROUTING.shifted(1);
const OUTPUT_HOOK: Hook = Hook::DNAT_OUTPUT.shifted(1);
/// The chain with the lookups.
pub const LOOKUPS: &str = "hostports";
/// Base chain that masquerades marked packets: it jumps to one chain for each mark bit in use.
pub const MASQUERADE: &str = "hostports_masquerade";
/// Set of links on which `route_localnet` was enabled.
pub const LOCALNET_LINKS: &str = "hostport_devices";
/// Base chain for [early](super::early) ports. If it exists, all objects for such ports exist.
pub const EARLY_PREROUTING: &str = "portmap-early-prerouting";
/// The set of DNS ports that podman containers publish on all addresses. If podman's
/// `dns_bind_port` is set, netavark redirects port 53 on its bridges to its own DNS server. Our
/// early rules use this set to skip those queries, so that netavark's rule still gets them.
pub const PODMAN_DNS: &str = "hostport_podman_dns";

const LOCALNET_GUARD: &str = "hostports_guard";
const CHAIN_PREFIX: &str = "portmap-";
/// Sets of the addresses and ports that IPVS serves, for IPv4 and IPv6: see [`super::ipvs`].
pub const IPVS_SERVICES: [&str; 2] = ["hostport_services4", "hostport_services6"];

/// The maps for one address family's host ports: either the ports bound to a specific host address,
/// or the ports bound to all addresses.
#[derive(Debug, PartialEq, Eq)]
pub struct PortMaps {
    /// The type of the keys.
    pub service: ServiceKey,
    /// Map from host port to the pod's address and port.
    pub targets: &'static str,
    /// Verdict map from host port to the chain of the pod's policy.
    pub policies: &'static str,
    /// Set of host ports, each paired with the link that leads to its pod.
    pub hairpins: &'static str,
    /// Set of [early](super::early) ports. Created when the first early port is added.
    pub early: &'static str,
}

impl PortMaps {
    pub fn key_type(&self) -> Type {
        let ServiceKey { family, by_address } = self.service;
        if by_address {
            family.choose(Type::Ipv4Service, Type::Ipv6Service)
        } else {
            Type::Service
        }
    }
}

/// The protocol, and the pod's address and port, of each published port. `None` without the table.
///
/// # Errors
/// If the table cannot be read.
pub fn published_targets(nft: &mut Handle) -> netlink::Result<Option<Vec<(u8, SocketAddr)>>> {
    if !nft.has_table(TABLE)? {
        return Ok(None);
    }
    let mut targets = Vec::new();
    for maps in &PORT_MAPS {
        for element in nft.elements(TABLE, maps.targets)? {
            if let Some((_, protocol, _)) = element.key.as_service()
                && let Some(Value::AddressPort(address, port)) = element.value
            {
                targets.push((protocol, SocketAddr::new(address, port)));
            }
        }
    }
    Ok(Some(targets))
}

/// All maps, in lookup order.
pub const PORT_MAPS: [PortMaps; 4] = [
    PortMaps {
        service: ServiceKey {
            family: IpFamily::Ipv4,
            by_address: true,
        },
        targets: "hostip_ports4",
        policies: "hostip_policies4",
        hairpins: "hostip_returns4",
        early: "hostip_early4",
    },
    PortMaps {
        service: ServiceKey {
            family: IpFamily::Ipv4,
            by_address: false,
        },
        targets: "hostports4",
        policies: "hostport_policies4",
        hairpins: "hostport_returns4",
        early: "hostport_early4",
    },
    PortMaps {
        service: ServiceKey {
            family: IpFamily::Ipv6,
            by_address: true,
        },
        targets: "hostip_ports6",
        policies: "hostip_policies6",
        hairpins: "hostip_returns6",
        early: "hostip_early6",
    },
    PortMaps {
        service: ServiceKey {
            family: IpFamily::Ipv6,
            by_address: false,
        },
        targets: "hostports6",
        policies: "hostport_policies6",
        hairpins: "hostport_returns6",
        early: "hostport_early6",
    },
];

/// The maps and the key of a host port.
#[derive(Debug, PartialEq, Eq)]
pub struct Location {
    pub maps: &'static PortMaps,
    pub key: Key,
}

impl Location {
    /// A port on all of the host's addresses in one family.
    pub fn on_all_addresses(family: IpFamily, protocol: u8, port: u16) -> Self {
        let [_, ipv4, _, ipv6] = &PORT_MAPS;
        Self {
            maps: family.choose(ipv4, ipv6),
            key: Key::service(protocol, port),
        }
    }

    /// A port on one address of the host.
    pub fn on_address(address: IpAddr, protocol: u8, port: u16) -> Self {
        let [ipv4, _, ipv6, _] = &PORT_MAPS;
        Self {
            maps: IpFamily::of(address).choose(ipv4, ipv6),
            key: Key::service_at(address, protocol, port),
        }
    }

    /// The location of a mapping that is on standby because another network of the same container
    /// holds the host port. The key contains the pod's address, so it never matches a packet
    /// addressed to the host. When the other mapping is removed, this one takes over.
    pub fn standby(target: IpAddr, protocol: u8, port: u16) -> Self {
        Self::on_address(target, protocol, port)
    }
}

/// Name of the chain with an attachment's policy.
pub fn policy_chain(digest: &str, family: IpFamily) -> String {
    format!("{CHAIN_PREFIX}{digest}-{}", family.choose(4, 6))
}

/// Name of the chain that masquerades packets with this bit in their mark.
pub fn masquerade_chain(bit: u8) -> String {
    format!("{CHAIN_PREFIX}masquerade-{bit}")
}

/// The rules of [`masquerade_chain`]. Other programs may use the same bit, so only packets with a
/// translated destination are masqueraded.
pub fn masquerade_rules(bit: u8) -> Vec<Expr> {
    vec![
        Expr::mark_has_bits(1 << bit)
            .then(Expr::ct_status_dnat())
            .then(Expr::masquerade()),
    ]
}

/// Creates the table with all sets, maps and fixed chains.
pub fn create(transaction: &mut Transaction) {
    transaction.add_table();
    for maps in &PORT_MAPS {
        let ServiceKey { family, by_address } = maps.service;
        let key = maps.key_type();
        let key_with_link = if by_address {
            family.choose(Type::Ipv4ServiceInterface, Type::Ipv6ServiceInterface)
        } else {
            Type::ServiceInterface
        };
        transaction.add_map(&DataMap {
            name: maps.targets,
            key,
            value: family.choose(Type::Ipv4AddressPort, Type::Ipv6AddressPort),
        });
        transaction.add_verdict_map(maps.policies, key);
        transaction.add_set(maps.hairpins, key_with_link);
    }
    transaction.add_set(LOCALNET_LINKS, Type::InterfaceName);
    add_ipvs_sets(transaction);
    for (name, hook, rules) in fixed_chains() {
        transaction.add_chain_with_rules(name, hook, rules);
    }
}

fn add_ipvs_sets(transaction: &mut Transaction) {
    let [ipv4, ipv6] = IPVS_SERVICES;
    transaction.add_set(ipv4, Type::Ipv4Service);
    transaction.add_set(ipv6, Type::Ipv6Service);
}

/// Deletes everything that [`create`] created, and all other objects for host ports. `chains` must
/// list every chain in the table.
pub fn delete(transaction: &mut Transaction, chains: &[ChainInfo]) {
    let mut sets: Vec<_> = PORT_MAPS
        .iter()
        .flat_map(|maps| [maps.targets, maps.policies, maps.hairpins])
        .collect();
    sets.push(LOCALNET_LINKS);
    // On a host without the daemon, the table lacks the IPVS sets if its containers have been
    // running since 0.6.0. Deleting a missing set would fail, so create them first.
    if chains.iter().any(|chain| chain.name == LOOKUPS) {
        add_ipvs_sets(transaction);
    }
    sets.extend(IPVS_SERVICES);
    if chains.iter().any(|chain| chain.name == EARLY_PREROUTING) {
        sets.extend(PORT_MAPS.iter().map(|maps| maps.early));
        sets.push(PODMAN_DNS);
    }
    let part = TablePart {
        chains: &[PREROUTING, OUTPUT, MASQUERADE, LOCALNET_GUARD, LOOKUPS],
        prefix: CHAIN_PREFIX,
        sets: &sets,
    };
    part.delete(transaction, chains);
}

/// The chains that do not depend on the mappings: name, hook and rules.
pub fn fixed_chains() -> [(&'static str, Option<Hook>, Vec<Expr>); 5] {
    let services = IpFamily::ALL
        .into_iter()
        .zip(IPVS_SERVICES)
        .map(|(family, set)| Expr::service_in_set(family, set).then(Expr::accept()));
    let lookups = PORT_MAPS.iter().flat_map(|maps| {
        [
            Expr::service_vmap(maps.service, maps.policies),
            Expr::service_interface_in_set(maps.service, maps.hairpins)
                .then(Expr::set_mark_bits(1 << DEFAULT_MARK_BIT)),
            Expr::service_dnat(maps.service, maps.targets),
        ]
    });
    // A pod cannot reply to 127.0.0.0/8.
    let from_loopback = Expr::source(LOOPBACK_V4, Op::Equal)
        .then(Expr::output_interface("lo", Op::NotEqual))
        .then(Expr::ct_status_dnat())
        .then(Expr::masquerade());
    // With `route_localnet`, the kernel would accept packets from or to 127.0.0.0/8 on these links
    // (CVE-2020-8558).
    let martians = [Expr::source, Expr::destination].map(|side| {
        Expr::input_interface_in_set(LOCALNET_LINKS)
            .then(side(LOOPBACK_V4, Op::Equal))
            .then(Expr::drop_packet())
    });
    [
        (LOOKUPS, None, services.chain(lookups).collect()),
        (
            PREROUTING,
            Some(PREROUTING_HOOK),
            vec![skip_incoming_loopback(), local_packets()],
        ),
        (
            OUTPUT,
            Some(OUTPUT_HOOK),
            vec![skip_outgoing_loopback(), local_packets()],
        ),
        (
            MASQUERADE,
            Some(Hook::EARLY_SNAT_POSTROUTING),
            vec![from_loopback],
        ),
        (LOCALNET_GUARD, Some(Hook::RAW_PREROUTING), martians.into()),
    ]
}

/// The first prerouting rule, which exempts packets for loopback addresses from translation.
///
/// Another machine can send packets for 127.0.0.0/8, which the kernel drops only after this hook,
/// and only if they are not translated. The kernel drops packets for ::1 earlier (`ip6_rcv_core`,
/// net/ipv6/ip6_input.c).
pub fn skip_incoming_loopback() -> Expr {
    Expr::destination(LOOPBACK_V4, Op::Equal).then(Expr::accept())
}

/// The first output rule, which exempts packets for ::1 from translation.
///
/// IPv6 has no `route_localnet`, so a translated connection to ::1 would hang. Untranslated, it is
/// refused, and the client tries 127.0.0.1.
pub fn skip_outgoing_loopback() -> Expr {
    Expr::destination(IpAddr::from(Ipv6Addr::LOCALHOST).into(), Op::Equal).then(Expr::accept())
}

/// The rule that sends packets for the host's addresses to the lookups.
pub fn local_packets() -> Expr {
    Expr::destination_is_local().then(Expr::jump(LOOKUPS))
}
