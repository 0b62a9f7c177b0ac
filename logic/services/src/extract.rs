//! A snapshot of one Service and its results, from which a listing can be built without the
//! compiler.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::endpoints;
use crate::model::{Endpoint, Protocol, Service, ServicePort, Slice, TrafficPolicy};
use crate::problem::ServiceProblem;
use crate::route::{Frontend, FrontendKind, Route};

/// One Service with its slices, routes and problems. The objects are shared with the compiler, so
/// the cost of an extract does not depend on the number of endpoints.
#[derive(Debug)]
pub struct Extract {
    pub service: Arc<Service>,
    /// What is not served.
    pub problems: Vec<ServiceProblem>,
    pub(crate) node: String,
    pub(crate) slices: Vec<Arc<Slice>>,
    /// The frontends that the Service owns.
    pub(crate) routes: Vec<(Frontend, Route)>,
}

/// A port of a Service on this node.
#[derive(Debug)]
pub struct PortUse<'a> {
    pub port: &'a ServicePort,
    /// The port's frontends, sorted by kind.
    pub routes: Vec<&'a (Frontend, Route)>,
    /// All of the port's endpoints. Those that no frontend uses come with the reason.
    pub endpoints: Vec<(SocketAddr, &'a Endpoint, Option<Unused>)>,
}

/// Why an endpoint gets no new connections from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unused {
    /// The endpoint is neither ready, nor terminating but serving.
    NotServing,
    /// Other Services own all frontends of its family.
    NoFrontend,
    /// The endpoint is on another node, and the traffic policy is `Local`.
    LocalPolicy,
    /// The endpoint is terminating, and other endpoints are ready.
    OthersAreReady,
    /// The endpoint is meant for another node or zone.
    Hints,
    /// See [`ServiceProblem::TooMany`].
    Limit,
}

impl fmt::Display for Unused {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Self::NotServing => "it is not serving",
            Self::NoFrontend => "no frontend of its family is served",
            Self::LocalPolicy => "internalTrafficPolicy is Local",
            Self::OthersAreReady => "other endpoints are ready",
            Self::Hints => "its hints name another node or zone",
            Self::Limit => "the Service is too large",
        })
    }
}

/// The part of a frontend that identifies which Service port it belongs to.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum PortKey {
    ServicePort(Protocol, u16),
    NodePort(Protocol, u16),
}

impl Extract {
    /// The ports of the Service, each with its frontends and endpoints. Each step of the iterator
    /// costs time in proportion to the number of endpoints.
    pub fn ports(&self) -> impl Iterator<Item = PortUse<'_>> {
        let mut by_port = BTreeMap::<PortKey, Vec<_>>::new();
        for entry @ (frontend, route) in &self.routes {
            let key = if route.kind == FrontendKind::NodePort {
                PortKey::NodePort(frontend.protocol, frontend.port)
            } else {
                PortKey::ServicePort(frontend.protocol, frontend.port)
            };
            by_port.entry(key).or_default().push(entry);
        }
        let slices: Vec<&Slice> = self.slices.iter().map(Arc::as_ref).collect();
        self.service.ports.iter().map(move |port| {
            let protocol = port.port.protocol;
            let mut routes = by_port
                .remove(&PortKey::ServicePort(protocol, port.port.number))
                .unwrap_or_default();
            if let Some(number) = port.node_port {
                let at_node_port = by_port.remove(&PortKey::NodePort(protocol, number));
                routes.extend(at_node_port.unwrap_or_default());
            }
            routes.sort_by_key(|(frontend, route)| (route.kind, *frontend));
            let endpoints = self.endpoints_of(port, &routes, &slices);
            PortUse {
                port,
                routes,
                endpoints,
            }
        })
    }

    /// The endpoints of a port in both families, each with the reason if none of the port's
    /// `routes` uses it. The routes are sorted by kind.
    fn endpoints_of<'a>(
        &self,
        port: &ServicePort,
        routes: &[&(Frontend, Route)],
        slices: &[&'a Slice],
    ) -> Vec<(SocketAddr, &'a Endpoint, Option<Unused>)> {
        let mut endpoints = Vec::new();
        for cluster_ip in &self.service.cluster_ips {
            let mut of_family: Vec<&Route> = routes
                .iter()
                .filter(|(frontend, _)| frontend.address.is_ipv4() == cluster_ip.is_ipv4())
                .map(|(_, route)| route)
                .collect();
            // All frontends of a kind and family have the same endpoints.
            of_family.dedup_by_key(|route| route.kind);
            for (address, endpoint) in endpoints::merge(slices, &port.port, *cluster_ip) {
                let reason = self.why_unused(&of_family, address, endpoint);
                endpoints.push((address, endpoint, reason));
            }
        }
        endpoints
    }

    /// Why none of the routes of a port and family sends new connections to an endpoint; `None` if
    /// one does.
    fn why_unused(
        &self,
        routes: &[&Route],
        address: SocketAddr,
        endpoint: &Endpoint,
    ) -> Option<Unused> {
        if routes.iter().any(|route| route.may_choose(address)) {
            return None;
        }
        let Some(first) = routes.first() else {
            return Some(Unused::NoFrontend);
        };
        let are_all_local_only = routes.iter().all(|route| {
            route.kind == FrontendKind::ClusterIp && route.policy == TrafficPolicy::Local
        });
        let is_on_other_node = endpoint.node.as_deref() != Some(&self.node);
        // All routes of a port and family have the same serving endpoints, so checking the first is
        // enough.
        let reason = if !first.is_serving(address) {
            Unused::NotServing
        } else if are_all_local_only && is_on_other_node {
            Unused::LocalPolicy
        } else if self.is_beyond_limit(routes, address) {
            Unused::Limit
        } else if endpoint.is_ready {
            Unused::Hints
        } else {
            Unused::OthersAreReady
        };
        Some(reason)
    }

    /// Whether this address was cut off when a route's sorted endpoints were truncated to the
    /// Service's limit.
    fn is_beyond_limit(&self, routes: &[&Route], address: SocketAddr) -> bool {
        self.problems.iter().any(|problem| {
            let ServiceProblem::TooMany(_, limit) = problem else {
                return false;
            };
            routes.iter().any(|route| {
                route.endpoints.len() == *limit && route.endpoints.last() < Some(&address)
            })
        })
    }
}
