//! Services: the backends that kube-proxy's rules select for an address.

mod iptables;
mod ipvs;
mod nftables;
mod rules;

use std::fs;
use std::net::IpAddr;

use netlink::nft::{self, Family, Table};

use self::rules::{CHAIN, Match, Rules};
use super::result::{Backend, Hop, Packet, ProxyMode, Service};
use super::tracer::{Step, Tracer};
use crate::packet_filter::has_legacy_table;
use crate::packet_filter::save::{self, output, save};

/// Why kube-proxy's rules cannot be read.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Kernel(#[from] netlink::Error),
    #[error(transparent)]
    Program(#[from] save::Error),
}

pub struct ProxiedService {
    pub service: Service,
    /// Whether kube-proxy masquerades all packets, so that responses return to the node.
    pub masquerades_all: bool,
}

impl Tracer<'_> {
    /// The Service with this address, if any. The packet is lost if kube-proxy's rules for it are missing.
    pub fn service(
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
        let backends = match port.backends.len() {
            1 => "1 backend".to_owned(),
            count => format!("{count} backends"),
        };
        self.pass(Hop::new(
            "node",
            format!("Service {dst}:{}/{}", port.port, port.protocol.as_str()),
            format!("{}, {backends}, {mode}", port.name),
        ))?;
        let backends = port.backends.iter().map(|address| Backend {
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
    let (family, ip6) = match dst {
        IpAddr::V4(_) => (Family::Ipv4, ""),
        IpAddr::V6(_) => (Family::Ipv6, "6"),
    };
    let table = |name| Table { family, name };
    let mut nft = nft::Handle::new()?;
    if nft.chain(table("nat"), CHAIN).ok().flatten().is_some() {
        let text = save(&format!("ip{ip6}tables"), "nft")?;
        return Ok(Some(iptables::parse(&text, ProxyMode::Iptables)));
    }
    let chains = nft.chains(table("kube-proxy")).unwrap_or_default();
    if !chains.is_empty() {
        let text = output(&format!("nft -j list table ip{ip6} kube-proxy"))?;
        return Ok(Some(nftables::parse(&text)));
    }
    // iptables-legacy creates its tables when it is called, so it is called only if they exist.
    if has_legacy_table(&format!("ip{ip6}tables"), "nat") {
        let text = save(&format!("ip{ip6}tables"), "legacy")?;
        if text.contains(CHAIN) {
            return Ok(Some(iptables::parse(&text, ProxyMode::LegacyIptables)));
        }
    }
    let ipvs = fs::read_to_string("/proc/net/ip_vs").ok();
    Ok(ipvs.and_then(|text| ipvs::parse(&text)))
}

/// Parses a text in every format. For tests and for `fuzz/`.
#[cfg(any(test, feature = "fuzzing"))]
pub fn parse_as_all(text: &str) {
    let parsed = [
        Some(iptables::parse(text, ProxyMode::Iptables)),
        Some(nftables::parse(text)),
        ipvs::parse(text),
    ];
    for rules in parsed.into_iter().flatten() {
        // Each port results from a separate line or element.
        assert!(rules.ports.len() + rules.incomplete.len() <= text.len());
        for port in &rules.ports {
            let packet = Packet {
                port: Some(port.port),
                protocol: None,
            };
            let _ = rules.find(port.address, packet, true);
        }
    }
}
