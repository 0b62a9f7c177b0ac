//! Services: the backends that our table, or else kube-proxy's rules, select for an address.
//!
//! `table` reads our table. `iptables`, `nftables` and `ipvs` each read one mode of kube-proxy into
//! the common form of `rules`. `port` has the results, which `heddle trace` and
//! `heddle policy trace` use.

mod chains;
mod iptables;
mod ipvs;
mod nftables;
mod port;
mod rules;
mod table;

use std::collections::BTreeSet;
use std::net::IpAddr;

use cli_common::output::counted;
use foreign_rules::{LegacyTable, nat_rules};
use netlink::nft::{self, Family, IpFamily, Table};
use node_api::socket::services::ServiceNames;
use overlay_daemon::inspect::ClientOrigin;

use self::chains::Chains;
use self::port::backends;
pub use self::port::{Client, ClientPort};
pub(super) use self::port::{ProxiedService, Sender};
use self::rules::{CHAIN, ProxyMatch, ProxyPort, ProxyRules};
use super::result::{Hop, ProxyMode, Service};
use super::tracer::{Step, Tracer};
use crate::legacy_proxy::LegacyProxyTables;

/// Lists the Service ports at `address`, which may be a cluster IP, an external address or, for
/// node ports, one of `node_addresses`.
pub fn ports_at(
    address: IpAddr,
    client: Client,
    node_addresses: &[IpAddr],
    names: &ServiceNames,
) -> netlink::Result<Vec<ClientPort>> {
    let own = table::ports_at(address, client, names)?;
    let mut ports = own.ports;
    if own.refuses_other_ports {
        return Ok(ports);
    }
    let Some(rules) = read_proxy_rules(address)? else {
        return Ok(ports);
    };
    // Our table comes first, so kube-proxy's rules apply only to the other ports.
    let taken: BTreeSet<_> = ports
        .iter()
        .map(|own| (own.port, own.protocol.keyword()))
        .collect();
    for port in rules.into_ports(address, node_addresses) {
        if taken.contains(&(port.port, port.protocol.keyword())) {
            continue;
        }
        // With `externalTrafficPolicy: Local`, clients outside the cluster only get this node's
        // endpoints.
        let endpoints = if client.origin == ClientOrigin::Outside {
            port.backends.external
        } else {
            port.backends.all
        };
        ports.push(ClientPort {
            name: port.name,
            port: port.port,
            protocol: port.protocol,
            endpoints,
            remark: None,
        });
    }
    Ok(ports)
}

impl Tracer<'_> {
    /// Finds the Service with the address `dst`, if any, and appends its hop. The packet is lost if
    /// the rules for the Service are missing, or refuse the packet.
    pub(super) fn find_service(
        &mut self,
        dst: IpAddr,
        sender: Sender,
    ) -> Step<Option<ProxiedService>> {
        // A pod address is never a Service address, so there is no need to read the rules.
        let is_in_own_cidr = self
            .status
            .is_some_and(|status| status.pod_cidrs.iter().any(|cidr| cidr.contains(dst)));
        if self.is_in_cluster(dst) || is_in_own_cidr {
            return Step::Continue(None);
        }
        if let Some(service) = self.find_own_service(dst)? {
            return Step::Continue(Some(service));
        }
        let rules = match read_proxy_rules(dst) {
            Ok(rules) => rules,
            // The destination might not be a Service at all, so show the error and continue.
            Err(error) => {
                self.pass(Hop::new("node", "kube-proxy", error.to_string()))?;
                None
            }
        };
        let Some(rules) = rules else {
            self.require_no_service(dst)?;
            return Step::Continue(None);
        };
        match rules.find(dst, self.packet, sender) {
            ProxyMatch::Port(port) => {
                Step::Continue(Some(self.pass_proxy_port(&rules, port, dst)?))
            }
            ProxyMatch::None => {
                self.require_no_service(dst)?;
                Step::Continue(None)
            }
            ProxyMatch::Lost(problem) => {
                // If our table should have the Service but doesn't, that is the better explanation.
                self.require_no_service(dst)?;
                let effect = format!("kube-proxy, {}", rules.mode.as_str());
                self.lose(Hop::new("node", format!("Service {dst}"), effect), problem)
            }
        }
    }

    /// Appends the hop for a port in kube-proxy's rules, and returns its Service.
    fn pass_proxy_port(
        &mut self,
        rules: &ProxyRules,
        port: &ProxyPort,
        dst: IpAddr,
    ) -> Step<ProxiedService> {
        let count = counted(port.backends.all.len(), "backend");
        self.pass(Hop::new(
            "node",
            format!("Service {dst}:{}/{}", port.port, port.protocol.keyword()),
            format!("{}, {count}, {}", port.name, rules.mode.as_str()),
        ))?;
        // The status has `services` only if the daemon replaces kube-proxy.
        let is_replaced = self.status.is_some_and(|status| status.services.is_some());
        let selection = if is_replaced {
            "selected by kube-proxy's rules, which may be leftovers: see heddle doctor"
        } else {
            "selected by kube-proxy's rules"
        };
        Step::Continue(ProxiedService {
            service: Service {
                name: port.name.clone(),
                address: dst,
                port: port.port,
                protocol: port.protocol,
                mode: rules.mode,
                backends: backends(&port.backends.all),
            },
            masquerades_all: rules.masquerades_all,
            selection: selection.into(),
        })
    }
}

/// Reads kube-proxy's rules for `dst`'s address family, or returns `None` if there are none. If
/// several modes have left rules, the first one with a port wins, in this order: iptables,
/// nftables, legacy iptables, IPVS.
fn read_proxy_rules(dst: IpAddr) -> netlink::Result<Option<ProxyRules>> {
    let family = IpFamily::of(dst).choose(Family::Ipv4, Family::Ipv6);
    let table = |name| Table { family, name };
    let mut nft = nft::Handle::new()?;
    let mut found = Vec::new();
    if nft.chain(table("nat"), CHAIN)?.is_some() {
        let nat = Chains::from_iter(nat_rules(&mut nft, table("nat"))?);
        let filter = Chains::from_iter(nat_rules(&mut nft, table("filter"))?);
        found.push(iptables::interpret(&nat, &filter, ProxyMode::Iptables));
    }
    if nft.has_table(table("kube-proxy"))? {
        found.push(nftables::read(&mut nft, table("kube-proxy"))?);
    }
    let ipvs = foreign_rules::ipvs::read().ok().and_then(ipvs::interpret);
    if found.is_empty() {
        match LegacyProxyTables::read(IpFamily::of(dst)) {
            Ok(tables) => found.extend(tables.as_ref().and_then(legacy_rules)),
            Err(error) if ipvs.is_none() => return Err(error),
            // kube-proxy uses IPVS, whose Services are known without these tables.
            Err(_) => {}
        }
    }
    found.extend(ipvs);
    // `ipvs` mode also creates the `iptables` mode's chain, but without ports.
    let first_with_ports = found.iter().position(|rules| !rules.ports.is_empty());
    Ok(found.into_iter().nth(first_with_ports.unwrap_or(0)))
}

/// kube-proxy's rules in the tables of iptables-legacy; `None` if they lack its chain.
fn legacy_rules(tables: &LegacyProxyTables) -> Option<ProxyRules> {
    let has_chain = tables.chain_length(CHAIN).is_some();
    if !has_chain {
        return None;
    }
    let nat = Chains::from_iter(tables.nat.nat_rules());
    let filter = tables
        .filter
        .iter()
        .flat_map(LegacyTable::nat_rules)
        .collect();
    Some(iptables::interpret(
        &nat,
        &filter,
        ProxyMode::LegacyIptables,
    ))
}

/// Parses `text` as `/proc/net/ip_vs`. Used by tests and by `fuzz/`.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn parse_ipvs(text: &str) {
    if let Some(rules) = ipvs::interpret(foreign_rules::ipvs::parse(text)) {
        // Each port results from a separate line.
        assert!(rules.ports.len() + rules.incomplete.len() <= text.len());
        for port in &rules.ports {
            let packet = super::result::Packet {
                port: Some(port.port),
                protocol: None,
            };
            if let Some(dst) = port.address {
                // Any result is fine, as long as the search doesn't panic.
                rules.find(dst, packet, Sender::Pod);
            }
        }
    }
}
