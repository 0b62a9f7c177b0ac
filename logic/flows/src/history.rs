//! The flows of one node, in bounded memory.
//!
//! # Eviction
//! A full history removes the [`EVICTED_AT_ONCE`] least recently active flows from
//! 1. the client that has the most flows with one verdict, if these are more than its [`SHARE`];
//!    otherwise from
//! 2. the largest of four pools: allowed or refused flows, of clients with or without a name.
//!
//! So a scanning client evicts only its own flows, and a flood from many addresses evicts only
//! other nameless clients' flows. Evicting in batches amortises the search, so no index by age is
//! needed.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use policy::Lookup;

use crate::end::{End, Pod};
use crate::filter::Filter;
use crate::flow::{Flow, Reason, Verdict};

/// The limit on the estimated size of all flows and their pods, in bytes. A listing copies the
/// flows, so peak usage stays below twice this.
const MAX_SIZE: usize = 7 << 20;
/// A client is singled out for eviction only if it has more than this many flows with one verdict.
const SHARE: usize = 1024;
const EVICTED_AT_ONCE: usize = 256;

/// One [`Flow`] for each client, server, protocol, port and verdict.
#[derive(Debug, Default)]
pub struct History {
    flows: BTreeMap<FlowKey, Arc<Flow>>,
    /// The pods shared by the flows, with their reference counts.
    pods: HashMap<Arc<Pod>, usize>,
    /// The estimated size of `flows` and `pods`, in bytes.
    size: usize,
    evicted: u64,
    hasher: RandomState,
}

/// Identifies a flow. Client and server are keyed hashes of address and UID. Eviction relies on the
/// field order, which keeps each pool's flows and each client's flows contiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FlowKey {
    source: FlowSource,
    server: u64,
    protocol: u8,
    port: Option<u16>,
}

/// A client with one verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FlowSource {
    pool: Pool,
    client: u64,
}

/// One of the four groups of flows that eviction compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Pool {
    verdict: Verdict,
    /// Whether the client is a node or a known pod.
    is_named: bool,
}

impl History {
    /// Adds connections to the flow with the same ends, port and verdict, creating it if needed.
    /// The new labels, Service and reason replace the stored ones, except that a refusal without a
    /// reason keeps the stored reason.
    pub fn record(&mut self, mut flow: Flow) {
        let key = self.key(&flow);
        if let Some(stored) = self.flows.get_mut(&key) {
            add_earlier(&mut flow, stored);
            let has_same_size = flow.client == stored.client
                && flow.server == stored.server
                && flow.reason == stored.reason
                && flow.dns == stored.dns;
            if has_same_size {
                // The sizes and the shared pods need no update, so the flow is changed in place.
                let stored = Arc::make_mut(stored);
                stored.count = flow.count;
                stored.first = flow.first;
                stored.last = flow.last;
                stored.service = flow.service;
                stored.unanswered = flow.unanswered;
                return;
            }
            self.remove(&key);
        }
        self.insert(key, flow);
        while self.size > MAX_SIZE {
            self.evict();
        }
    }

    /// Records that the server accepted an earlier attempt. The attempt may have been recorded
    /// before the node knew one of the pods. Does nothing if the attempt is not in the history.
    pub fn accept(&mut self, flow: &Flow) {
        if let Some(key) = self.key_of_attempt(flow)
            && let Some(stored) = self.flows.get_mut(&key)
        {
            Arc::make_mut(stored).unanswered = false;
        }
    }

    /// Finds the key of a flow's recorded attempt. Tries with both pods, then without the client's
    /// pod, then without the server's.
    fn key_of_attempt(&self, flow: &Flow) -> Option<FlowKey> {
        let stored_key = |attempt: &Flow| {
            let key = self.key(attempt);
            self.flows.contains_key(&key).then_some(key)
        };
        if let Some(key) = stored_key(flow) {
            return Some(key);
        }
        let mut without_client = flow.clone();
        without_client.client.pod = None;
        let mut without_server = flow.clone();
        without_server.server.pod = None;
        stored_key(&without_client).or_else(|| stored_key(&without_server))
    }

    /// Removes the flows that match `is_meant`, without counting them as evicted.
    pub fn discard(&mut self, is_meant: impl Fn(&Flow) -> bool) {
        let keys: Vec<FlowKey> = self
            .flows
            .iter()
            .filter(|(_, flow)| is_meant(flow))
            .map(|(key, _)| *key)
            .collect();
        for key in &keys {
            self.remove(key);
        }
    }

    /// The matching flows, ordered by the time of their last connection.
    pub fn flows(&self, filter: &Filter) -> Vec<Arc<Flow>> {
        let matching = self.flows.values().filter(|flow| filter.matches(flow));
        let mut flows: Vec<_> = matching.cloned().collect();
        // Break ties explicitly: connections in a batch share a timestamp, and the key order
        // differs between histories.
        flows.sort_unstable_by_key(|flow| {
            let ends = (flow.client.address, flow.server.address);
            (flow.last, ends, flow.protocol, flow.port, flow.verdict)
        });
        flows
    }

    pub fn count(&self) -> usize {
        self.flows.len()
    }

    /// The number of flows that were removed because the history was full.
    pub fn evicted(&self) -> u64 {
        self.evicted
    }

    /// Fills in the names of Services that were unknown when their flows were recorded.
    pub fn name_services(&mut self, name: impl Fn(&Flow) -> Option<Arc<str>>) {
        for flow in self.flows.values_mut() {
            let lacks_name = flow
                .service
                .as_ref()
                .is_some_and(|service| service.name.is_none());
            if !lacks_name {
                continue;
            }
            let Some(found) = name(flow) else {
                continue;
            };
            if let Some(service) = &mut Arc::make_mut(flow).service {
                service.name = Some(found);
            }
        }
    }

    /// A flow's key. Each end includes its pod's UID, so pods that reuse an address get separate
    /// flows.
    fn key(&self, flow: &Flow) -> FlowKey {
        let hash = |end: &End| {
            let identity: (IpAddr, _) = (end.address, end.pod.as_ref().map(|pod| &pod.uid));
            self.hasher.hash_one(identity)
        };
        let pool = Pool {
            verdict: flow.verdict,
            is_named: flow.client.is_node || flow.client.pod.is_some(),
        };
        FlowKey {
            source: FlowSource {
                pool,
                client: hash(&flow.client),
            },
            server: hash(&flow.server),
            protocol: flow.protocol,
            port: flow.port,
        }
    }

    /// Stores a flow whose key is not in the history, and adds its size.
    fn insert(&mut self, key: FlowKey, mut flow: Flow) {
        for pod in [&mut flow.client.pod, &mut flow.server.pod]
            .into_iter()
            .flatten()
        {
            // If an equal pod is stored, the flow shares that one.
            let entry = self.pods.entry(pod.clone());
            pod.clone_from(entry.key());
            let uses = entry.or_default();
            if *uses == 0 {
                self.size += pod_size(pod);
            }
            *uses += 1;
        }
        flow.reason.egress.shrink_to_fit();
        flow.reason.ingress.shrink_to_fit();
        self.size += flow_size(&flow);
        self.flows.insert(key, Arc::new(flow));
    }

    /// Removes a flow, and each pod that no other flow uses.
    fn remove(&mut self, key: &FlowKey) {
        let Some(flow) = self.flows.remove(key) else {
            return;
        };
        self.size -= flow_size(&flow);
        for pod in [&flow.client.pod, &flow.server.pod].into_iter().flatten() {
            match self.pods.get_mut(pod) {
                Some(uses) if *uses > 1 => *uses -= 1,
                _ => {
                    self.pods.remove(pod);
                    self.size -= pod_size(pod);
                }
            }
        }
    }

    /// Removes the [`EVICTED_AT_ONCE`] oldest flows of the largest client or pool; see the module
    /// docs.
    fn evict(&mut self) {
        let Some(group) = self.group_to_evict() else {
            return;
        };
        let mut oldest: Vec<_> = self
            .flows
            .range(group)
            .map(|(key, flow)| (flow.last, key))
            .collect();
        if oldest.len() > EVICTED_AT_ONCE {
            oldest.select_nth_unstable(EVICTED_AT_ONCE);
            oldest.truncate(EVICTED_AT_ONCE);
        }
        let keys: Vec<FlowKey> = oldest.into_iter().map(|(_, key)| *key).collect();
        for key in keys {
            self.remove(&key);
            self.evicted += 1;
        }
    }

    /// The key range to evict from: the client with the most flows if it exceeds [`SHARE`],
    /// otherwise the largest pool. `None` if the history is empty.
    fn group_to_evict(&self) -> Option<RangeInclusive<FlowKey>> {
        let keys: Vec<&FlowKey> = self.flows.keys().collect();
        let clients = keys.chunk_by(|one, next| one.source == next.source);
        let mut group = clients.max_by_key(|group| group.len())?;
        if group.len() <= SHARE {
            let pools = keys.chunk_by(|one, next| one.source.pool == next.source.pool);
            group = pools.max_by_key(|group| group.len())?;
        }
        let first = **group.first()?;
        let last = **group.last()?;
        Some(first..=last)
    }
}

/// Adds the connections of an earlier record of the same flow to `flow`.
fn add_earlier(flow: &mut Flow, earlier: &Flow) {
    flow.count = flow.count.saturating_add(earlier.count);
    flow.unanswered &= earlier.unanswered;
    Lookup::add_earlier(&mut flow.dns, earlier.dns.as_deref());
    flow.first = flow.first.min(earlier.first);
    flow.last = flow.last.max(earlier.last);
    // A refusal has no reason if the policy was changed between the refusal and its evaluation.
    if flow.verdict == Verdict::Refused && flow.reason == Reason::default() {
        flow.reason.clone_from(&earlier.reason);
    }
}

/// The allocator's average overhead per allocation, in bytes.
const OVERHEAD: usize = 24;

/// The estimated size of a stored flow in bytes, excluding its pods.
fn flow_size(flow: &Flow) -> usize {
    let list_size = |policies: &[Arc<str>]| {
        // An empty list has no allocation.
        if policies.is_empty() {
            0
        } else {
            size_of_val(policies) + OVERHEAD
        }
    };
    // The nodes of a B-tree are half full at worst.
    let in_tree = 2 * size_of::<(FlowKey, Arc<Flow>)>();
    size_of::<Flow>()
        + OVERHEAD
        + in_tree
        + list_size(&flow.reason.egress)
        + list_size(&flow.reason.ingress)
        + flow.dns.as_deref().map_or(0, lookup_size)
}

/// The estimated size of a lookup in bytes, including its names.
fn lookup_size(lookup: &Lookup) -> usize {
    /// The lookup itself and its two lists.
    const ALLOCATIONS: usize = 3;
    let names = lookup.names.iter().chain(&lookup.aliases);
    let names_size: usize = names
        .map(|name| name.len() + size_of_val(name) + OVERHEAD)
        .sum();
    size_of::<Lookup>() + ALLOCATIONS * OVERHEAD + names_size
}

/// The estimated size of a pod in bytes, including its labels and ports.
fn pod_size(pod: &Pod) -> usize {
    /// Covers the pod itself, its UID, namespace and workload, and the first B-tree node of its
    /// labels.
    const FIXED: usize = 1024;
    let text = |text: &str| text.len() + size_of::<String>() + OVERHEAD;
    let labels = pod
        .labels
        .iter()
        .map(|(key, value)| text(key) + text(value));
    let ports = pod.ports.iter().map(|port| text(&port.name));
    FIXED + text(&pod.name) + labels.chain(ports).sum::<usize>()
}

#[cfg(test)]
mod tests;
