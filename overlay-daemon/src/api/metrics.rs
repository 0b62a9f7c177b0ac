//! The metrics of this node in the OpenMetrics text format. There are no series for single peers, to bound their number.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::api::events::EventLog;
use crate::api::status::Status;
use crate::dataplane::drops::Drops;
use crate::dataplane::probe::ProbeTable;
use crate::membership::RequestCounts;
use crate::node::plugin_calls::CallDurations;
use crate::reconcile::Report;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct PeerLabels {
    state: &'static str,
    path: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct StateLabels {
    state: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct KindLabels {
    kind: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct FamilyLabels {
    family: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct DirectionLabels {
    direction: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ReasonLabels {
    reason: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct EventLabels {
    kind: String,
}

/// The states of the daemon's tasks that the metrics are computed from.
#[derive(Debug)]
pub struct Sources<'a> {
    /// The status document.
    pub status: &'a Status,
    /// The results of the reconciler.
    pub report: &'a Report,
    /// The results of the probes.
    pub probes: &'a ProbeTable,
    /// Durations of plugin calls.
    pub plugin_calls: &'a CallDurations,
    /// Recent events.
    pub events: &'a EventLog,
    /// Packets dropped by the host.
    pub drops: &'a Drops,
    /// Counters of the gossip protocol.
    pub gossip: &'a gossip::Counters,
    /// Requests to etcd.
    pub etcd_requests: &'a RequestCounts,
    /// The leases of this node's pods.
    pub leases: &'a [ipam::Lease],
}

/// All metrics as text.
pub fn text(sources: &Sources) -> String {
    let mut registry = Registry::with_prefix("heddle");
    register_node(sources, &mut registry);
    register_kernel(sources, &mut registry);
    register_events(sources.events, &mut registry);
    register_probes(sources.probes, &mut registry);
    register_gossip(sources.gossip, &mut registry);
    registry.register(
        "etcd_requests",
        "Requests to etcd by result",
        sources.etcd_requests.0.clone(),
    );
    registry.register(
        "cni_call_seconds",
        "Duration of plugin calls by plugin, command and result",
        sources.plugin_calls.clone(),
    );
    let mut text = String::new();
    // Writing to a String cannot fail.
    let _ = encode(&mut text, &registry);
    text
}

fn register_node(sources: &Sources, registry: &mut Registry) {
    let status = sources.status;
    gauge(
        registry,
        "ready",
        "1 if all known peers are programmed and the conflist exists, otherwise 0",
        i64::from(status.ready),
    );
    gauge(
        registry,
        "problems",
        "Number of problems in heddle status",
        to_i64(status.problems.len()),
    );
    let peers = Family::<PeerLabels, Gauge>::default();
    for peer in status.peers.values() {
        let labels = PeerLabels {
            state: peer.state.as_str(),
            path: peer.path.as_str(),
        };
        peers.get_or_create(&labels).inc();
    }
    registry.register("peers", "Number of peers by state and path", peers);
    let leases = Family::<FamilyLabels, Gauge>::default();
    for family in ["ipv4", "ipv6"] {
        let is_in_family = |lease: &&ipam::Lease| lease.address.is_ipv4() == (family == "ipv4");
        let number = sources.leases.iter().filter(is_in_family).count();
        leases
            .get_or_create(&FamilyLabels { family })
            .set(to_i64(number));
    }
    registry.register(
        "leases",
        "Number of leased pod addresses by address family",
        leases,
    );
    if let Some(state) = &status.network_policy {
        gauge(
            registry,
            "policy_isolated_pods",
            "Number of pods that a NetworkPolicy isolates",
            to_i64(state.isolated_pods),
        );
    }
    if let Some(state) = &status.encryption {
        registry.register(
            "encrypted_bytes",
            "Bytes that were sent to and received from peers through WireGuard",
            by_direction(state.sent_bytes, state.received_bytes),
        );
        registry.register(
            "unencrypted_dropped_packets",
            "Unencrypted packets that were dropped, because encryption is required",
            by_direction(state.dropped_sent, state.dropped_received),
        );
    }
    if let Some(state) = &status.fast_path {
        gauge(
            registry,
            "fast_path_links",
            "Number of pods that use the fast path, if it is enabled",
            to_i64(state.links),
        );
        gauge(
            registry,
            "fast_path_connections",
            "Number of connections that use the fast path",
            to_i64(state.connections),
        );
        counter(
            registry,
            "fast_path_packets",
            "Packets that the fast path has forwarded",
            state.packets,
        );
    }
    if !status.bgp.is_empty() {
        let sessions = Family::<StateLabels, Gauge>::default();
        for session in &status.bgp {
            let state = match session.is_established() {
                true => "established",
                false => "not established",
            };
            sessions.get_or_create(&StateLabels { state }).inc();
        }
        registry.register(
            "bgp_sessions",
            "Number of BGP peers in the configuration by the state of the session",
            sessions,
        );
    }
    gauge(
        registry,
        "leases_v4_limit",
        "Number of pod addresses in the IPv4 pod CIDR",
        i64::try_from(status.ipv4_capacity()).unwrap_or(i64::MAX),
    );
}

fn register_kernel(sources: &Sources, registry: &mut Registry) {
    let report = sources.report;
    counter(
        registry,
        "kernel_passes",
        "Passes of the reconciler",
        report.passes,
    );
    registry.register(
        "kernel_pass_seconds",
        "Duration of the reconciler's passes",
        report.pass_durations.0.clone(),
    );
    let writes = Family::<KindLabels, Counter<u64, AtomicU64>>::default();
    for (kind, changes) in &report.changes {
        writes.get_or_create(&KindLabels { kind }).inc_by(*changes);
    }
    registry.register(
        "kernel_writes",
        "Changed kernel objects by kind of object",
        writes,
    );
    let drops = Family::<ReasonLabels, Counter<u64, AtomicU64>>::default();
    for (reason, count) in &sources.drops.total {
        drops.get_or_create(&ReasonLabels { reason }).inc_by(*count);
    }
    registry.register(
        "drops",
        "Packets dropped by the host and by its guards, by reason",
        drops,
    );
}

fn register_events(events: &EventLog, registry: &mut Registry) {
    let counts = Family::<EventLabels, Counter<u64, AtomicU64>>::default();
    for (kind, count) in events.counts() {
        // The label is the name of the kind in JSON.
        let name = serde_json::to_value(kind).unwrap_or_default();
        let kind = name.as_str().unwrap_or_default().to_owned();
        counts.get_or_create(&EventLabels { kind }).inc_by(count);
    }
    registry.register("events", "Events of the daemon by kind", counts);
}

fn register_probes(probes: &ProbeTable, registry: &mut Registry) {
    counter(
        registry,
        "probes_sent",
        "Probes sent to peers through the overlay",
        probes.sent,
    );
    counter(
        registry,
        "probes_lost",
        "Probes without a reply within a second",
        probes.lost,
    );
    registry.register(
        "probe_round_trip_seconds",
        "Round trip time of probes to all peers",
        probes.round_trip_times.0.clone(),
    );
    registry.register(
        "probe_loss_ratio",
        "Ratio of lost probes, observed once for each ten probes of a peer",
        probes.loss_ratios.0.clone(),
    );
}

fn register_gossip(counters: &gossip::Counters, registry: &mut Registry) {
    registry.register(
        "gossip_datagrams",
        "Gossip datagrams by direction",
        by_direction(counters.sent_datagrams, counters.received_datagrams),
    );
    registry.register(
        "gossip_bytes",
        "Bytes of gossip datagrams without UDP and IP headers",
        by_direction(counters.sent_bytes, counters.received_bytes),
    );
    let rejected = Family::<ReasonLabels, Counter<u64, AtomicU64>>::default();
    for (reason, count) in [
        ("wrong_key", counters.wrong_key),
        ("replay", counters.replay),
        ("version", counters.version),
        ("malformed", counters.malformed),
        ("duplicate_name", counters.duplicate_name),
        ("wrong_sender", counters.wrong_sender),
    ] {
        rejected
            .get_or_create(&ReasonLabels { reason })
            .inc_by(count);
    }
    registry.register(
        "gossip_rejected",
        "Rejected gossip datagrams by reason",
        rejected,
    );
}

fn by_direction(sent: u64, received: u64) -> Family<DirectionLabels, Counter<u64, AtomicU64>> {
    let family = Family::<DirectionLabels, Counter<u64, AtomicU64>>::default();
    for (direction, count) in [("sent", sent), ("received", received)] {
        let labels = DirectionLabels { direction };
        family.get_or_create(&labels).inc_by(count);
    }
    family
}

fn gauge(registry: &mut Registry, name: &str, help: &str, value: i64) {
    let gauge = Gauge::<i64>::default();
    gauge.set(value);
    registry.register(name, help, gauge);
}

fn counter(registry: &mut Registry, name: &str, help: &str, value: u64) {
    let counter = Counter::<u64, AtomicU64>::default();
    counter.inc_by(value);
    registry.register(name, help, counter);
}

fn to_i64(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
