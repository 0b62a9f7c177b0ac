//! Selects the endpoints for one port and family, like kube-proxy's `CategorizeEndpoints`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::model::{Endpoint, Environment, PortSpec, Slice};

/// Sorted lists of endpoints.
#[derive(Debug)]
pub(crate) struct Selection {
    /// For the traffic policy `Cluster`.
    pub cluster: Arc<[SocketAddr]>,
    /// For the traffic policy `Local`.
    pub local: Arc<[SocketAddr]>,
    /// The endpoints that are ready, or terminating but serving.
    pub serving: Arc<[SocketAddr]>,
    /// Whether a list was truncated to `limit`.
    pub is_truncated: bool,
}

/// The endpoints of one port and family, by address and target port.
pub(crate) type Merged<'a> = BTreeMap<SocketAddr, &'a Endpoint>;

/// Collects a port's endpoints in `cluster_ip`'s family from all slices. Among duplicates, an
/// endpoint that is not terminating wins.
pub(crate) fn merge<'a>(slices: &[&'a Slice], port: &PortSpec, cluster_ip: IpAddr) -> Merged<'a> {
    let mut merged = Merged::new();
    for slice in slices {
        let is_same =
            |other: &&PortSpec| other.name == port.name && other.protocol == port.protocol;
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

/// Chooses the endpoints for both traffic policies. `limit` bounds the two lists that become
/// elements.
pub(crate) fn select(merged: &Merged, environment: &Environment, limit: usize) -> Selection {
    let is_local = |endpoint: &Endpoint| endpoint.node.as_deref() == Some(&environment.node);
    let hints = usable_hints(merged, environment);
    let is_near = |endpoint: &Endpoint| hints.is_none_or(|hints| hints.include(endpoint));

    // Draining endpoints are used only while none is ready.
    let mut cluster = addresses(merged, |endpoint| endpoint.is_ready && is_near(endpoint));
    if cluster.is_empty() {
        cluster = addresses(merged, Endpoint::is_draining);
    }
    let mut local = addresses(merged, |endpoint| endpoint.is_ready && is_local(endpoint));
    if local.is_empty() {
        local = addresses(merged, |endpoint| {
            endpoint.is_draining() && is_local(endpoint)
        });
    }
    let is_truncated = cluster.len() > limit || local.len() > limit;
    cluster.truncate(limit);
    local.truncate(limit);

    let serving: Arc<[SocketAddr]> = addresses(merged, |endpoint| {
        endpoint.is_ready || endpoint.is_draining()
    })
    .into();
    // The lists are often equal, and then share their memory.
    let shared = |list: Vec<SocketAddr>| {
        if *list == *serving {
            Arc::clone(&serving)
        } else {
            list.into()
        }
    };
    Selection {
        cluster: shared(cluster),
        local: shared(local),
        serving,
        is_truncated,
    }
}

/// The sorted addresses of the wanted endpoints.
fn addresses(merged: &Merged, is_wanted: impl Fn(&Endpoint) -> bool) -> Vec<SocketAddr> {
    merged
        .iter()
        .filter(|(_, endpoint)| is_wanted(endpoint))
        .map(|(address, _)| *address)
        .collect()
}

/// A kind of topology hint, with this node's name or zone.
#[derive(Clone, Copy)]
enum HintKind<'a> {
    Node(&'a str),
    Zone(&'a str),
}

impl HintKind<'_> {
    /// The endpoint's hints of this kind.
    fn of(self, endpoint: &Endpoint) -> &[Box<str>] {
        match self {
            Self::Node(_) => &endpoint.for_nodes,
            Self::Zone(_) => &endpoint.for_zones,
        }
    }

    /// Whether the endpoint is meant for this node or its zone.
    fn include(self, endpoint: &Endpoint) -> bool {
        let (Self::Node(own_name) | Self::Zone(own_name)) = self;
        self.of(endpoint).iter().any(|hint| **hint == *own_name)
    }
}

/// The hints to use: node hints if possible, otherwise zone hints. A kind is usable only if every
/// ready endpoint has hints of that kind, and at least one ready endpoint is meant for this node.
fn usable_hints<'a>(merged: &Merged, environment: &'a Environment) -> Option<HintKind<'a>> {
    let ready = || merged.values().filter(|endpoint| endpoint.is_ready);
    let is_usable = |hints: &HintKind<'_>| {
        ready().all(|endpoint| !hints.of(endpoint).is_empty())
            && ready().any(|endpoint| hints.include(endpoint))
    };
    let for_node = HintKind::Node(&environment.node);
    if is_usable(&for_node) {
        return Some(for_node);
    }
    environment
        .zone
        .as_deref()
        .map(HintKind::Zone)
        .filter(is_usable)
}
