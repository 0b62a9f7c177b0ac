//! Services: the backends that our table, or else kube-proxy's rules, select for an address.

mod chains;
mod iptables;
mod ipvs;
mod nftables;
mod port;
mod rules;
mod table;

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;

use foreign_rules::{LegacyTable, nat_rules};
use netlink::nft::{self, Family, IpFamily, Table};
use node_api::socket::services::ServiceNames;
use overlay_daemon::inspect::Origin;

use self::chains::Chains;
pub(super) use self::port::ProxiedService;
pub use self::port::{Client, ClientPort};
use self::port::{backends, count_backends};
use self::rules::{CHAIN, Match, Port, Rules};
use super::result::{Hop, Packet, ProxyMode, Service};
use super::tracer::{Step, Tracer};
use crate::packet_filter::LegacyProxyTables;

/// The ports of Services at an address: a cluster IP, an external address, or one of `node_addresses` with the node ports.
///
/// # Errors
/// If the rules cannot be read.
pub fn ports_at(
    address: IpAddr,
    client: Client,
    node_addresses: &[IpAddr],
    names: &ServiceNames,
) -> netlink::Result<Vec<ClientPort>> {
    let (mut ports, passes_others) = table::ports_at(address, client, names)?;
    let rules = if passes_others { read(address)? } else { None };
    let own: BTreeSet<_> = ports
        .iter()
        .map(|it| (it.port, it.protocol.keyword()))
        .collect();
    let others = rules
        .into_iter()
        .flat_map(|rules| rules.into_ports(address, node_addresses))
        .filter(|it| !own.contains(&(it.port, it.protocol.keyword())));
    ports.extend(others.map(|port| ClientPort {
        name: port.name,
        port: port.port,
        protocol: port.protocol,
        endpoints: if client.origin == Origin::Outside {
            port.backends.external
        } else {
            port.backends.all
        },
        remark: None,
    }));
    Ok(ports)
}

impl Tracer<'_> {
    /// The Service with this address, if any. The packet is lost if the rules for it are missing, or refuse it.
    pub(super) fn service(
        &mut self,
        dst: IpAddr,
        packet: Packet,
        is_from_pod: bool,
    ) -> Step<Option<ProxiedService>> {
        let own_cidrs = self.status.map(|status| &status.pod_cidrs[..]);
        let mut own_cidrs = own_cidrs.unwrap_or_default().iter();
        if self.is_in_cluster(dst) || own_cidrs.any(|cidr| cidr.contains(dst)) {
            return Step::Continue(None);
        }
        if let Some(service) = self.own_service(dst)? {
            return Step::Continue(Some(service));
        }
        let rules = match read(dst) {
            Ok(rules) => rules,
            Err(error) => {
                self.pass(Hop::new("node", "kube-proxy", error.to_string()))?;
                None
            }
        };
        let found = rules
            .as_ref()
            .map(|rules| (rules, rules.find(dst, packet, is_from_pod)));
        if !matches!(found, Some((_, Match::Port(_)))) {
            self.require_no_service(dst)?;
        }
        match found {
            None | Some((_, Match::None)) => Step::Continue(None),
            Some((rules, Match::Port(port))) => self.proxied(rules, port, dst).map_continue(Some),
            Some((rules, Match::Lost(problem))) => {
                let effect = format!("kube-proxy, {}", rules.mode.as_str());
                self.lose(Hop::new("node", format!("Service {dst}"), effect), problem)
            }
        }
    }

    fn proxied(&mut self, rules: &Rules, port: &Port, dst: IpAddr) -> Step<ProxiedService> {
        let count = count_backends(&port.backends.all);
        self.pass(Hop::new(
            "node",
            format!("Service {dst}:{}/{}", port.port, port.protocol.keyword()),
            format!("{}, {count}, {}", port.name, rules.mode.as_str()),
        ))?;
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

/// kube-proxy's rules for the family of an address. `None` if there are none.
fn read(dst: IpAddr) -> netlink::Result<Option<Rules>> {
    let family = IpFamily::of(dst).choose(Family::Ipv4, Family::Ipv6);
    let table = |name| Table { family, name };
    let mut nft = nft::Handle::new()?;
    let mut found = Vec::new();
    if nft.chain(table("nat"), CHAIN)?.is_some() {
        let mut chains = |name| nat_rules(&mut nft, table(name)).map(Chains::from_iter);
        let (nat, filter) = (chains("nat")?, chains("filter")?);
        found.push(iptables::interpret(&nat, &filter, ProxyMode::Iptables));
    }
    if nft.has_table(table("kube-proxy"))? {
        found.push(nftables::read(&mut nft, table("kube-proxy"))?);
    }
    let ipvs = fs::read_to_string("/proc/net/ip_vs").ok();
    let ipvs = ipvs.and_then(|text| ipvs::parse(&text));
    if found.is_empty() {
        match LegacyProxyTables::read(IpFamily::of(dst)) {
            Ok(tables) => found.extend(tables.as_ref().and_then(legacy_rules)),
            Err(error) if ipvs.is_none() => return Err(error),
            Err(_) => {}
        }
    }
    found.extend(ipvs);
    // The mode `ipvs` also has the chain of the mode `iptables`, but without ports.
    Ok(found.into_iter().min_by_key(|rules| rules.ports.is_empty()))
}

fn legacy_rules(tables: &LegacyProxyTables) -> Option<Rules> {
    tables.chain_length(CHAIN)?;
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

/// Parses a text as `/proc/net/ip_vs`. For tests and for `fuzz/`.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn parse_ipvs(text: &str) {
    if let Some(rules) = ipvs::parse(text) {
        // Each port results from a separate line.
        assert!(rules.ports.len() + rules.incomplete.len() <= text.len());
        for port in &rules.ports {
            let packet = Packet {
                port: Some(port.port),
                protocol: None,
            };
            let _ = port.address.map(|dst| rules.find(dst, packet, true));
        }
    }
}
