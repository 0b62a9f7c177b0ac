//! A copy of one Service with its results, from which a listing is made without the compiler.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::endpoints;
use crate::model::{Endpoint, Service, ServicePort, Slice, TrafficPolicy};
use crate::problem::ServiceProblem;
use crate::route::{Frontend, FrontendKind, Route};

/// It shares the objects with the compiler, so its cost does not depend on the number of endpoints.
#[derive(Debug)]
pub struct Extract {
    /// The object.
    pub service: Arc<Service>,
    /// What is not served.
    pub problems: Vec<ServiceProblem>,
    pub(crate) node: String,
    pub(crate) slices: Vec<Arc<Slice>>,
    /// The frontends that it owns.
    pub(crate) routes: Vec<(Frontend, Route)>,
}

/// A port of a Service on this node.
#[derive(Debug)]
pub struct PortUse<'a> {
    /// The port.
    pub port: &'a ServicePort,
    /// Its frontends, by kind.
    pub routes: Vec<&'a (Frontend, Route)>,
    /// All its endpoints, with the reason if no frontend uses one.
    pub endpoints: Vec<(SocketAddr, &'a Endpoint, Option<Unused>)>,
}

/// Why an endpoint gets no new connections from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unused {
    /// It is neither ready, nor terminating but serving.
    NotServing,
    /// Other Services own all frontends of its family.
    NoFrontend,
    /// It is on another node.
    LocalPolicy,
    /// It is terminating.
    OthersAreReady,
    /// It is meant for another node or zone.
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

impl Extract {
    /// Each step costs time in proportion to the number of endpoints.
    pub fn ports(&self) -> impl Iterator<Item = PortUse<'_>> {
        let mut by_port = BTreeMap::<_, Vec<_>>::new();
        for entry @ (frontend, route) in &self.routes {
            let is_node_port = route.kind == FrontendKind::NodePort;
            let key = (is_node_port, frontend.protocol, Some(frontend.port));
            by_port.entry(key).or_default().push(entry);
        }
        let slices: Vec<&Slice> = self.slices.iter().map(Arc::as_ref).collect();
        self.service.ports.iter().map(move |port| {
            let mut routes: Vec<_> = [(false, Some(port.port.number)), (true, port.node_port)]
                .into_iter()
                .filter_map(|(is_node_port, number)| {
                    by_port.remove(&(is_node_port, port.port.protocol, number))
                })
                .flatten()
                .collect();
            routes.sort_by_key(|(frontend, route)| (route.kind, *frontend));
            let mut endpoints = Vec::new();
            for cluster_ip in &self.service.cluster_ips {
                // All frontends of a kind and family have the same endpoints.
                let mut of_family: Vec<&Route> = routes
                    .iter()
                    .filter(|(frontend, _)| frontend.address.is_ipv4() == cluster_ip.is_ipv4())
                    .map(|(_, route)| route)
                    .collect();
                of_family.dedup_by_key(|route| route.kind);
                let merged = endpoints::merge(&slices, &port.port, *cluster_ip);
                endpoints.extend(merged.into_iter().map(|(address, endpoint)| {
                    (
                        address,
                        endpoint,
                        self.unused(&of_family, address, endpoint),
                    )
                }));
            }
            PortUse {
                port,
                routes,
                endpoints,
            }
        })
    }

    fn unused(
        &self,
        routes: &[&Route],
        address: SocketAddr,
        endpoint: &Endpoint,
    ) -> Option<Unused> {
        let mut lists = routes
            .iter()
            .flat_map(|route| [route.choices(true), route.choices(false)]);
        if lists.any(|list| list.binary_search(&address).is_ok()) {
            return None;
        }
        let Some(first) = routes.first() else {
            return Some(Unused::NoFrontend);
        };
        let is_local_only = |route: &&Route| {
            route.kind == FrontendKind::ClusterIp && route.policy == TrafficPolicy::Local
        };
        let is_beyond_limit = |problem: &ServiceProblem| {
            matches!(problem, ServiceProblem::TooMany(_, limit) if routes.iter().any(|route| {
                route.endpoints.len() == *limit && route.endpoints.last() < Some(&address)
            }))
        };
        Some(if !first.is_serving(address) {
            Unused::NotServing
        } else if routes.iter().all(is_local_only) && endpoint.node.as_deref() != Some(&self.node) {
            Unused::LocalPolicy
        } else if self.problems.iter().any(is_beyond_limit) {
            Unused::Limit
        } else if endpoint.is_ready {
            Unused::Hints
        } else {
            Unused::OthersAreReady
        })
    }
}
