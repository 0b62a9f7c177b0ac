//! Services: the backends that kube-proxy's rules select for an address.

mod chains;
mod iptables;
mod ipvs;
mod nftables;
mod rules;
mod saved;

use std::fs;
use std::net::IpAddr;

use netlink::nft::{self, Family, Table};

use self::chains::Chains;
pub use self::rules::{Backends, Port};
use self::rules::{CHAIN, Match, Rules};
use super::result::{Backend, Hop, Packet, ProxyMode, Service};
use super::tracer::{Step, Tracer};
use crate::packet_filter::has_legacy_table;
use crate::packet_filter::save::{self, save};

/// Why kube-proxy's rules cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel does not provide them.
    #[error(transparent)]
    Kernel(#[from] netlink::Error),
    /// `iptables-legacy-save` is missing or fails.
    #[error(transparent)]
    Program(#[from] save::Error),
}

/// The ports of Services at an address: a cluster IP, an external address, or one of `node_addresses` with the node ports.
///
/// # Errors
/// If kube-proxy's rules cannot be read.
pub fn ports_at(address: IpAddr, node_addresses: &[IpAddr]) -> Result<Vec<Port>, Error> {
    let ports = read(address)?.map(|rules| rules.into_ports(address, node_addresses));
    Ok(ports.unwrap_or_default())
}

pub(super) struct ProxiedService {
    pub service: Service,
    /// Whether kube-proxy masquerades all packets, so that responses return to the node.
    pub masquerades_all: bool,
}

impl Tracer<'_> {
    /// The Service with this address, if any. The packet is lost if kube-proxy's rules for it are missing.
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
        let rules = match read(dst) {
            Ok(Some(rules)) => rules,
            Ok(None) => return Step::Continue(None),
            Err(error) => {
                self.pass(Hop::new("node", "kube-proxy", error.to_string()))?;
                return Step::Continue(None);
            }
        };
        let mode = rules.mode.as_str();
        let port = match rules.find(dst, packet, is_from_pod) {
            Match::None => return Step::Continue(None),
            Match::Port(port) => port,
            Match::Lost(problem) => {
                let hop = Hop::new(
                    "node",
                    format!("Service {dst}"),
                    format!("kube-proxy, {mode}"),
                );
                self.pass(hop.lost(problem.reason, problem.remedy))?;
                return Step::Break(());
            }
        };
        let backends = match port.backends.all.len() {
            1 => "1 backend".to_owned(),
            count => format!("{count} backends"),
        };
        self.pass(Hop::new(
            "node",
            format!("Service {dst}:{}/{}", port.port, port.protocol.as_str()),
            format!("{}, {backends}, {mode}", port.name),
        ))?;
        let backends = port.backends.all.iter().map(|address| Backend {
            address: *address,
            arrives: None,
        });
        Step::Continue(Some(ProxiedService {
            service: Service {
                name: port.name.clone(),
                address: dst,
                port: port.port,
                protocol: port.protocol,
                mode: rules.mode,
                backends: backends.collect(),
            },
            masquerades_all: rules.masquerades_all,
        }))
    }
}

/// kube-proxy's rules for the family of an address. `None` if there are none.
fn read(dst: IpAddr) -> Result<Option<Rules>, Error> {
    let (family, program) = match dst {
        IpAddr::V4(_) => (Family::Ipv4, "iptables"),
        IpAddr::V6(_) => (Family::Ipv6, "ip6tables"),
    };
    let table = |name| Table { family, name };
    let mut nft = nft::Handle::new()?;
    let mut found = Vec::new();
    if nft.chain(table("nat"), CHAIN)?.is_some() {
        let mut chains = |name| nft.nat_rules(table(name)).map(Chains::from_iter);
        let (nat, filter) = (chains("nat")?, chains("filter")?);
        found.push(iptables::interpret(&nat, &filter, ProxyMode::Iptables));
    }
    if nft.has_table(table("kube-proxy"))? {
        found.push(nftables::read(&mut nft, table("kube-proxy"))?);
    }
    let ipvs = fs::read_to_string("/proc/net/ip_vs").ok();
    let ipvs = ipvs.and_then(|text| ipvs::parse(&text));
    // iptables-legacy creates its tables when it is called, so it is called only if they exist.
    if found.is_empty() && has_legacy_table(program, "nat") {
        match save(program, "legacy") {
            Ok(text) => found.extend(text.contains(CHAIN).then(|| legacy_rules(&text))),
            Err(error) if ipvs.is_none() => return Err(error.into()),
            Err(_) => {}
        }
    }
    found.extend(ipvs);
    // The mode `ipvs` also has the chain of the mode `iptables`, but without ports.
    Ok(found.into_iter().min_by_key(|rules| rules.ports.is_empty()))
}

fn legacy_rules(text: &str) -> Rules {
    let [nat, filter] = ["nat", "filter"].map(|table| saved::parse(text, table));
    iptables::interpret(&nat, &filter, ProxyMode::LegacyIptables)
}

/// Parses a text in every format. For tests and for `fuzz/`.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn parse_as_all(text: &str) {
    for rules in std::iter::once(legacy_rules(text)).chain(ipvs::parse(text)) {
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
