//! Services in Heddle's own table. The endpoints come from the kernel, only the names from the daemon.

use std::net::{IpAddr, SocketAddr};

use itertools::Itertools;
use node_api::socket::services::{Frontend, ServiceNames};
use node_host::tables::SERVICES_TABLE;
use overlay_daemon::inspect::{Choice, InstalledTable, Origin, Treatment};

use super::port::{Client, ClientPort, ProxiedService, backends, count_backends};
use crate::trace::result::{Hop, Problem, ProxyMode, Service};
use crate::trace::tracer::{REPAIRED_BY_DAEMON, Step, Tracer};

/// The number of ports that a message lists.
const LISTED_PORTS: usize = 10;

/// The ports at an address, and whether connections to others reach kube-proxy's rules or the address itself.
pub fn ports_at(
    address: IpAddr,
    client: Client,
    names: &ServiceNames,
) -> netlink::Result<(Vec<ClientPort>, bool)> {
    let Some(mut table) = InstalledTable::open()? else {
        return Ok((Vec::new(), true));
    };
    let mut ports = Vec::new();
    for frontend in table.frontends_at(address)? {
        let name = names.name(frontend);
        let treatment = table.treatment(frontend, client.address, client.origin)?;
        let (endpoints, remark) = match translation(treatment, &name, client.address) {
            Ok(it) if it.is_masqueraded => (it.endpoints, it.selection + "; masqueraded"),
            Ok(it) => (it.endpoints, it.selection),
            Err(problem) => (Vec::new(), problem.reason),
        };
        ports.push(ClientPort {
            name,
            port: frontend.port,
            protocol: frontend.protocol,
            endpoints,
            remark: Some(remark),
        });
    }
    Ok((ports, !table.refuses_other_ports(address)?))
}

impl Tracer<'_> {
    /// `None` if the table leaves the packet alone.
    pub(super) fn own_service(&mut self, dst: IpAddr) -> Step<Option<ProxiedService>> {
        // If nftables cannot be read, kube-proxy's step reports it.
        let Ok(Some(mut table)) = InstalledTable::open() else {
            return Step::Continue(None);
        };
        let frontends = self.require("node", "Services", table.frontends_at(dst))?;
        let Some(frontend) = self.wanted_frontend(dst, frontends.iter().copied()) else {
            let is_refused = self.require("node", "Services", table.refuses_other_ports(dst))?;
            if let Some(first) = frontends.first().filter(|_| is_refused) {
                let name = self.names.name(*first);
                let service = name.split(':').next().filter(|name| name.contains('/'));
                let existing = frontends.iter().take(LISTED_PORTS).map(|it| port_name(*it));
                let reason = format!(
                    "the Service {} has no such port, but {}, so the connection is rejected",
                    service.unwrap_or("at this address"),
                    existing.format(", ")
                );
                self.pass(hop(dst).lost(reason, "use one of these ports"))?;
            }
            return Step::Continue(None);
        };
        let name = self.names.name(frontend);
        let hop = Hop {
            effect: name.clone(),
            ..hop(format_args!(
                "{}/{}",
                SocketAddr::new(dst, frontend.port),
                frontend.protocol.keyword()
            ))
        };
        let origin = if self.input.is_some() {
            Origin::LocalPod
        } else {
            Origin::Cluster
        };
        let treatment = table.treatment(frontend, self.src, origin);
        let treatment = self.require("node", "Services", treatment)?;
        let translation = match translation(treatment, &name, self.src) {
            Ok(translation) => translation,
            Err(problem) => return self.lose(hop, problem),
        };
        if origin == Origin::Cluster && self.route.route_to(dst).unwrap_or_default().is_none() {
            let problem = Problem {
                reason: format!("the node has no route to {dst}, so its programs cannot connect"),
                remedy: "ip route add default via GATEWAY, or any route for the Services' range"
                    .into(),
            };
            return self.lose(hop, problem);
        }
        let count = count_backends(&translation.endpoints);
        self.pass(Hop {
            effect: format!("{name}, {count}, table {}", SERVICES_TABLE.name),
            ..hop
        })?;
        Step::Continue(Some(ProxiedService {
            service: Service {
                name,
                address: dst,
                port: frontend.port,
                protocol: frontend.protocol,
                mode: ProxyMode::Heddle,
                backends: backends(&translation.endpoints),
            },
            masquerades_all: translation.is_masqueraded,
            selection: translation.selection,
        }))
    }

    /// Ends the trace if no rules translate an address that should be, or must be, that of a Service.
    pub(super) fn require_no_service(&mut self, dst: IpAddr) -> Step {
        let known = self.names.frontends.iter().map(|(frontend, _)| *frontend);
        if let Some(frontend) = self.wanted_frontend(dst, known) {
            let reason = format!(
                "the Service {} is missing in the table {}",
                self.names.name(frontend),
                SERVICES_TABLE.name
            );
            self.pass(hop(dst).lost(reason, REPAIRED_BY_DAEMON))?;
        }
        if self.names.is_in_service_cidr {
            self.pass(hop(dst).lost(
                format!("{dst} is in the range of the ClusterIPs, but no Service has it"),
                "heddle services shows the addresses",
            ))?;
        }
        Step::Continue(())
    }

    /// Without a port, an address of this node means the node, and any other one its first frontend.
    fn wanted_frontend(
        &mut self,
        dst: IpAddr,
        mut frontends: impl Iterator<Item = Frontend>,
    ) -> Option<Frontend> {
        let route = self.route.route_to(dst).unwrap_or_default();
        // IPVS makes ClusterIPs local addresses.
        let is_node = route.is_some_and(|route| route.local) && !self.names.is_in_service_cidr;
        let packet = self.packet;
        frontends.find(|frontend| {
            packet.port.map_or(!is_node, |port| port == frontend.port)
                && (packet.protocol).is_none_or(|wanted| wanted == frontend.protocol)
        })
    }
}

struct Translation {
    endpoints: Vec<SocketAddr>,
    selection: String,
    is_masqueraded: bool,
}

fn translation(treatment: Treatment, name: &str, client: IpAddr) -> Result<Translation, Problem> {
    let reason = match treatment {
        Treatment::Translated {
            endpoints,
            choice,
            is_masqueraded,
        } => {
            let selection = match choice {
                Choice::Affinity => "chosen by the client's session affinity",
                Choice::Local => "chosen on this node, because externalTrafficPolicy is Local",
                Choice::Random if endpoints.len() == 1 => "the only choice",
                Choice::Random => "chosen at random for each connection",
            };
            return Ok(Translation {
                endpoints,
                selection: selection.into(),
                is_masqueraded,
            });
        }
        Treatment::Forbidden => format!(
            "{client} is not in the loadBalancerSourceRanges of the Service {name}, so the packet is dropped"
        ),
        Treatment::Rejected => {
            format!("the Service {name} has no endpoints, so the connection is rejected")
        }
        Treatment::NoLocalEndpoint => format!(
            "the Service {name} has the traffic policy Local and no endpoint on this node, so the packet is dropped"
        ),
    };
    Err(Problem {
        reason,
        remedy: "heddle services NAMESPACE/NAME shows its settings and its endpoints".into(),
    })
}

fn hop(place: impl std::fmt::Display) -> Hop {
    Hop::new("node", format!("Service {place}"), "").owned(true)
}

fn port_name(frontend: Frontend) -> String {
    format!("{}/{}", frontend.port, frontend.protocol.keyword())
}
