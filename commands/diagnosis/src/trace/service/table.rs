//! Services in Heddle's own table. The endpoints come from the kernel, only the names from the
//! daemon.

use std::net::{IpAddr, SocketAddr};

use cli_common::output::counted;
use itertools::Itertools;
use node_api::socket::services::{Frontend, ServiceNames};
use node_host::tables::SERVICES_TABLE;
use overlay_daemon::inspect::{ClientOrigin, EndpointChoice, InstalledTable, Treatment};

use super::port::{Client, ClientPort, ProxiedService, backends};
use crate::trace::result::{Hop, HopProblem, ProxyMode, Service};
use crate::trace::tracer::{REPAIRED_BY_DAEMON, Step, Tracer};

/// The maximum number of ports to list in a message.
const LISTED_PORTS: usize = 10;

/// What our table does with connections to one address.
#[derive(Default)]
pub struct OwnPorts {
    pub ports: Vec<ClientPort>,
    /// Whether the table rejects connections to other ports. If not, they reach kube-proxy's rules
    /// or the address itself.
    pub refuses_other_ports: bool,
}

/// Lists the Service ports that our table has at `address`, as `client` sees them. Empty if there
/// is no table.
pub fn ports_at(
    address: IpAddr,
    client: Client,
    names: &ServiceNames,
) -> netlink::Result<OwnPorts> {
    let Some(mut table) = InstalledTable::open()? else {
        return Ok(OwnPorts::default());
    };
    let mut ports = Vec::new();
    for frontend in table.frontends_at(address)? {
        let name = names.name(frontend);
        let treatment = table.treatment(frontend, client.address, client.origin)?;
        let mut endpoints = Vec::new();
        let remark = match translation(treatment, &name, client.address) {
            Ok(translated) => {
                endpoints = translated.endpoints;
                if translated.is_masqueraded {
                    translated.selection + "; masqueraded"
                } else {
                    translated.selection
                }
            }
            Err(problem) => problem.reason,
        };
        ports.push(ClientPort {
            name,
            port: frontend.port,
            protocol: frontend.protocol,
            endpoints,
            remark: Some(remark),
        });
    }
    Ok(OwnPorts {
        ports,
        refuses_other_ports: table.refuses_other_ports(address)?,
    })
}

impl Tracer<'_> {
    /// Finds the Service with the address `dst` in our table, and appends its hop. `None` if the
    /// table leaves the packet alone; the trace ends if the table refuses it.
    pub(super) fn find_own_service(&mut self, dst: IpAddr) -> Step<Option<ProxiedService>> {
        // If nftables cannot be read, kube-proxy's step reports it.
        let Ok(Some(mut table)) = InstalledTable::open() else {
            return Step::Continue(None);
        };
        let frontends = self.require("node", "Services", table.frontends_at(dst))?;
        if let Some(frontend) = self.wanted_frontend(dst, frontends.iter().copied()) {
            return Step::Continue(Some(self.pass_frontend(&mut table, frontend, dst)?));
        }
        let is_refused = self.require("node", "Services", table.refuses_other_ports(dst))?;
        if is_refused && let Some(first) = frontends.first() {
            // The name is `NAMESPACE/NAME:PORT` if the daemon knows it.
            let name = self.names.name(*first);
            let service = name.split(':').next().filter(|name| name.contains('/'));
            let existing = frontends
                .iter()
                .copied()
                .take(LISTED_PORTS)
                .map(port_name)
                .join(", ");
            let reason = format!(
                "the Service {} has no such port, but {existing}, so the connection is rejected",
                service.unwrap_or("at this address"),
            );
            return self.end_at(hop(dst).lost(reason, "use one of these ports"));
        }
        Step::Continue(None)
    }

    /// Appends the hop for a port of a Service at `dst`. Returns the Service, with the backends
    /// that this client can get.
    fn pass_frontend(
        &mut self,
        table: &mut InstalledTable,
        frontend: Frontend,
        dst: IpAddr,
    ) -> Step<ProxiedService> {
        let name = self.names.name(frontend);
        let address = SocketAddr::new(dst, frontend.port);
        let hop = Hop {
            effect: name.clone(),
            ..hop(format!("{address}/{}", frontend.protocol.keyword()))
        };
        // Only packets from pods have an input interface. The node's own packets have the origin
        // `Cluster`.
        let origin = if self.input.is_some() {
            ClientOrigin::LocalPod
        } else {
            ClientOrigin::Cluster
        };
        let treatment = table.treatment(frontend, self.src, origin);
        let treatment = self.require("node", "Services", treatment)?;
        let translation = match translation(treatment, &name, self.src) {
            Ok(translation) => translation,
            Err(problem) => return self.lose(hop, problem),
        };
        // The kernel routes the node's own packets before it translates their destination.
        if origin == ClientOrigin::Cluster && self.read_route(dst)?.is_none() {
            let problem = HopProblem {
                reason: format!("the node has no route to {dst}, so its programs cannot connect"),
                remedy: "ip route add default via GATEWAY, or any route for the Services' range"
                    .into(),
            };
            return self.lose(hop, problem);
        }
        let count = counted(translation.endpoints.len(), "backend");
        self.pass(Hop {
            effect: format!("{name}, {count}, table {}", SERVICES_TABLE.name),
            ..hop
        })?;
        Step::Continue(ProxiedService {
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
        })
    }

    /// Call this for an address that no rules translate. Ends the trace if the daemon knows a
    /// Service there, or if the address is in the ClusterIP range.
    pub(super) fn require_no_service(&mut self, dst: IpAddr) -> Step {
        // `names` only contains the frontends at the trace's destination.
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

    /// The first of the `frontends` at `dst` that matches the packet's port and protocol. If the
    /// packet has no port, one of this node's addresses means the node itself, and any other
    /// address means its first frontend.
    fn wanted_frontend(
        &mut self,
        dst: IpAddr,
        mut frontends: impl Iterator<Item = Frontend>,
    ) -> Option<Frontend> {
        // On error, assume that `dst` is not one of this node's addresses. If we then find no
        // frontend, `leave_node` repeats the lookup.
        let route = self.route.route_to(dst).unwrap_or_default();
        // IPVS makes ClusterIPs local addresses.
        let is_node = route.is_some_and(|route| route.local) && !self.names.is_in_service_cidr;
        let packet = self.packet;
        frontends.find(|frontend| {
            let has_port = match packet.port {
                Some(port) => port == frontend.port,
                None => !is_node,
            };
            has_port
                && packet
                    .protocol
                    .is_none_or(|wanted| wanted == frontend.protocol)
        })
    }
}

/// How the table translates a client's connection.
struct Translation {
    endpoints: Vec<SocketAddr>,
    /// A description of how an endpoint is chosen.
    selection: String,
    is_masqueraded: bool,
}

/// Describes how the table treats a connection to the Service `name`: either how it is translated,
/// or why it is lost.
fn translation(
    treatment: Treatment,
    name: &str,
    client: IpAddr,
) -> Result<Translation, HopProblem> {
    let reason = match treatment {
        Treatment::Translated {
            endpoints,
            choice,
            is_masqueraded,
        } => {
            let selection = match choice {
                EndpointChoice::Affinity => "chosen by the client's session affinity",
                EndpointChoice::Local => {
                    "chosen on this node, because externalTrafficPolicy is Local"
                }
                EndpointChoice::Random if endpoints.len() == 1 => "the only choice",
                EndpointChoice::Random => "chosen at random for each connection",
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
    Err(HopProblem {
        reason,
        remedy: "heddle services NAMESPACE/NAME shows its settings and its endpoints".into(),
    })
}

/// The hop for a Service in our table. `address` may include the port and the protocol.
fn hop(address: impl std::fmt::Display) -> Hop {
    Hop::new("node", format!("Service {address}"), "").of_heddle()
}

fn port_name(frontend: Frontend) -> String {
    format!("{}/{}", frontend.port, frontend.protocol.keyword())
}
