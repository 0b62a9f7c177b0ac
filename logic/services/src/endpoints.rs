//! Selects the endpoints of one port and family, as `CategorizeEndpoints` of kube-proxy does.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::model::{Endpoint, Environment, Port, Slice};

/// Sorted lists of endpoints.
#[derive(Debug)]
pub(crate) struct Selection {
    /// For the traffic policy `Cluster`.
    pub cluster: Arc<[SocketAddr]>,
    /// For the traffic policy `Local`.
    pub local: Arc<[SocketAddr]>,
    /// Those that are ready, or terminating but serving.
    pub serving: Arc<[SocketAddr]>,
    /// Whether `limit` has cut a list.
    pub is_truncated: bool,
}

type Merged<'a> = BTreeMap<SocketAddr, &'a Endpoint>;

/// The endpoints of a port in all slices, with the family of `cluster_ip`. Of duplicates, one that is not terminating wins.
pub(crate) fn merge<'a>(slices: &[&'a Slice], port: &Port, cluster_ip: IpAddr) -> Merged<'a> {
    let mut merged = Merged::new();
    for slice in slices {
        let is_same = |other: &&Port| other.name == port.name && other.protocol == port.protocol;
        let Some(target) = slice.ports.iter().find(is_same) else {
            continue;
        };
        for endpoint in slice
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.address.is_ipv4() == cluster_ip.is_ipv4())
        {
            let known = merged
                .entry(SocketAddr::new(endpoint.address, target.number))
                .or_insert(endpoint);
            if known.is_terminating && !endpoint.is_terminating {
                *known = endpoint;
            }
        }
    }
    merged
}

/// `limit` bounds the lists that become elements.
pub(crate) fn select(merged: &Merged, environment: &Environment, limit: usize) -> Selection {
    let mut is_truncated = false;
    let list = |is_wanted: &dyn Fn(&Endpoint) -> bool| -> Vec<SocketAddr> {
        merged
            .iter()
            .filter(|(_, endpoint)| is_wanted(endpoint))
            .map(|(address, _)| *address)
            .collect()
    };
    let is_local = |endpoint: &Endpoint| endpoint.node.as_deref() == Some(&environment.node);
    let serving: Arc<[SocketAddr]> =
        list(&|endpoint| endpoint.is_ready || endpoint.is_draining()).into();
    let mut first_of = |ready: Vec<SocketAddr>, draining: Vec<SocketAddr>| {
        let mut chosen = if ready.is_empty() { draining } else { ready };
        is_truncated |= chosen.len() > limit;
        chosen.truncate(limit);
        if *chosen == *serving {
            Arc::clone(&serving)
        } else {
            chosen.into()
        }
    };
    let is_near = topology(merged, environment);
    let cluster = first_of(
        list(&|endpoint| endpoint.is_ready && is_near(endpoint)),
        list(&Endpoint::is_draining),
    );
    let local = first_of(
        list(&|endpoint| endpoint.is_ready && is_local(endpoint)),
        list(&|endpoint| endpoint.is_draining() && is_local(endpoint)),
    );
    Selection {
        cluster,
        local,
        serving,
        is_truncated,
    }
}

/// Node hints, or else zone hints, apply only if each ready endpoint has some, and one of them is for this node.
fn topology<'a>(
    merged: &Merged,
    environment: &'a Environment,
) -> impl Fn(&Endpoint) -> bool + use<'a> {
    type Hints = fn(&Endpoint) -> &[Box<str>];
    let kinds: [(Hints, Option<&str>); 2] = [
        (|endpoint| &endpoint.for_nodes, Some(&environment.node)),
        (|endpoint| &endpoint.for_zones, environment.zone.as_deref()),
    ];
    let names =
        |hints: &[Box<str>], name: Option<&str>| hints.iter().any(|hint| Some(&**hint) == name);
    let ready = || merged.values().filter(|endpoint| endpoint.is_ready);
    let usable = kinds.into_iter().find(|(hints, name)| {
        ready().all(|endpoint| !hints(endpoint).is_empty())
            && ready().any(|endpoint| names(hints(endpoint), *name))
    });
    move |endpoint| usable.is_none_or(|(hints, name)| names(hints(endpoint), name))
}
