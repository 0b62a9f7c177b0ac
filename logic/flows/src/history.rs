//! The flows of one node, in bounded memory.
//!
//! # Eviction
//! A full history removes [`EVICTED_AT_ONCE`] flows, those with the oldest last connections, from
//! 1. the client that has the most flows with one verdict, if these are more than its [`SHARE`]; otherwise from
//! 2. the largest of four pools: allowed or refused flows, of clients with or without a name.
//!
//! So a scanning client displaces its own flows, and a flood from many addresses those of the other nameless clients. Removing many flows
//! at once amortises the search, so that no index by age is needed.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use policy::Lookup;

use crate::end::{End, Pod};
use crate::filter::Filter;
use crate::flow::{Flow, Reason, Verdict};

/// The estimated bytes of all flows and their pods. A listing copies the flows, which takes less than this again.
const MAX_SIZE: usize = 7 << 20;
/// The number of flows with one verdict up to which a client is not singled out.
const SHARE: usize = 1024;
const EVICTED_AT_ONCE: usize = 256;

/// One [`Flow`] for each client, server, protocol, port and verdict.
#[derive(Debug, Default)]
pub struct History {
    flows: BTreeMap<Key, Arc<Flow>>,
    /// The pods that the flows share, with the number of their uses.
    pods: HashMap<Arc<Pod>, usize>,
    size: usize,
    evicted: u64,
    hasher: RandomState,
}

/// Ends are keyed hashes of address and UID. The order of the fields keeps the flows of a client together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    source: Source,
    server: u64,
    protocol: u8,
    port: Option<u16>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    pool: Pool,
    client: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Pool {
    verdict: Verdict,
    is_named: bool,
}

impl History {
    /// Adds connections. Their labels, Service and reason replace those of earlier ones, unless they have no reason.
    pub fn record(&mut self, mut flow: Flow) {
        let key = self.key(&flow);
        if let Some(stored) = self.flows.get_mut(&key) {
            flow.count = flow.count.saturating_add(stored.count);
            flow.unanswered &= stored.unanswered;
            Lookup::add_earlier(&mut flow.dns, stored.dns.as_deref());
            flow.first = flow.first.min(stored.first);
            flow.last = flow.last.max(stored.last);
            // The policy was changed between the refusal and its evaluation.
            if flow.verdict == Verdict::Refused && flow.reason == Reason::default() {
                flow.reason.clone_from(&stored.reason);
            }
            if (&flow.client, &flow.server, &flow.reason, &flow.dns)
                == (&stored.client, &stored.server, &stored.reason, &stored.dns)
            {
                let stored = Arc::make_mut(stored);
                (stored.count, stored.first, stored.last) = (flow.count, flow.first, flow.last);
                (stored.service, stored.unanswered) = (flow.service, flow.unanswered);
                return;
            }
            self.remove(&key);
        }
        self.insert(key, flow);
        while self.size > MAX_SIZE {
            self.evict();
        }
    }

    /// Notes that the server has accepted a recorded attempt, at which the node may not have known one of the pods yet.
    pub fn accept(&mut self, flow: &Flow) {
        for (has_client, has_server) in [(true, true), (false, true), (true, false)] {
            let mut attempt = flow.clone();
            attempt.client.pod.take_if(|_| !has_client);
            attempt.server.pod.take_if(|_| !has_server);
            if let Some(stored) = self.flows.get_mut(&self.key(&attempt)) {
                Arc::make_mut(stored).unanswered = false;
                return;
            }
        }
    }

    /// Removes flows, which do not count as evicted.
    pub fn discard(&mut self, is_meant: impl Fn(&Flow) -> bool) {
        let keys: Vec<Key> = self
            .flows
            .iter()
            .filter(|(_, flow)| is_meant(flow))
            .map(|(key, _)| *key)
            .collect();
        keys.iter().for_each(|key| self.remove(key));
    }

    /// The flows that match, in the order of their last connections.
    pub fn flows(&self, filter: &Filter) -> Vec<Arc<Flow>> {
        let matching = self.flows.values().filter(|flow| filter.matches(flow));
        let mut flows: Vec<_> = matching.cloned().collect();
        // The connections of a batch have the same time, and the order of the keys differs from one history to the next.
        flows.sort_unstable_by_key(|flow| {
            let ends = (flow.client.address, flow.server.address);
            (flow.last, ends, flow.protocol, flow.port, flow.verdict)
        });
        flows
    }

    /// The number of flows.
    pub fn count(&self) -> usize {
        self.flows.len()
    }

    /// The number of flows that were removed because the history was full.
    pub fn evicted(&self) -> u64 {
        self.evicted
    }

    /// Adds the names of Services that were unknown at the time of their flows.
    pub fn name_services(&mut self, name: impl Fn(&Flow) -> Option<Arc<str>>) {
        for flow in self.flows.values_mut() {
            if flow
                .service
                .as_ref()
                .is_some_and(|service| service.name.is_none())
                && let Some(name) = name(flow)
                && let Some(service) = &mut Arc::make_mut(flow).service
            {
                service.name = Some(name);
            }
        }
    }

    fn key(&self, flow: &Flow) -> Key {
        let hash = |end: &End| {
            let identity: (IpAddr, _) = (end.address, end.pod.as_ref().map(|pod| &pod.uid));
            self.hasher.hash_one(identity)
        };
        let pool = Pool {
            verdict: flow.verdict,
            is_named: flow.client.is_node || flow.client.pod.is_some(),
        };
        Key {
            source: Source {
                pool,
                client: hash(&flow.client),
            },
            server: hash(&flow.server),
            protocol: flow.protocol,
            port: flow.port,
        }
    }

    fn insert(&mut self, key: Key, mut flow: Flow) {
        for pod in [&mut flow.client.pod, &mut flow.server.pod]
            .into_iter()
            .flatten()
        {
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

    fn remove(&mut self, key: &Key) {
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

    fn evict(&mut self) {
        let keys: Vec<&Key> = self.flows.keys().collect();
        let largest = |are_together: fn(&&Key, &&Key) -> bool| {
            let groups = keys.chunk_by(are_together);
            groups.max_by_key(|group| group.len()).unwrap_or_default()
        };
        let mut group = largest(|a, b| a.source == b.source);
        if group.len() <= SHARE {
            group = largest(|a, b| a.source.pool == b.source.pool);
        }
        let (Some(first), Some(last)) = (group.first(), group.last()) else {
            return;
        };
        let candidates = self.flows.range(**first..=**last);
        let mut oldest: Vec<_> = candidates.map(|(key, flow)| (flow.last, key)).collect();
        if oldest.len() > EVICTED_AT_ONCE {
            oldest.select_nth_unstable(EVICTED_AT_ONCE);
        }
        let oldest = oldest.iter().take(EVICTED_AT_ONCE);
        for key in oldest.map(|(_, key)| **key).collect::<Vec<_>>() {
            self.remove(&key);
            self.evicted += 1;
        }
    }
}

/// What an allocator adds to an allocation, on average.
const OVERHEAD: usize = 24;

/// The nodes of a B-tree are half full at worst.
fn flow_size(flow: &Flow) -> usize {
    let list =
        |policies: &Vec<Arc<str>>| size_of_val(&policies[..]) + policies.len().min(1) * OVERHEAD;
    size_of::<Flow>()
        + OVERHEAD
        + 2 * size_of::<(Key, Arc<Flow>)>()
        + list(&flow.reason.egress)
        + list(&flow.reason.ingress)
        + flow.dns.as_deref().map_or(0, lookup_size)
}

fn lookup_size(lookup: &Lookup) -> usize {
    let names = lookup.names.iter().chain(&lookup.aliases);
    size_of::<Lookup>()
        + 3 * OVERHEAD
        + names
            .map(|name| name.len() + size_of_val(name) + OVERHEAD)
            .sum::<usize>()
}

fn pod_size(pod: &Pod) -> usize {
    /// The pod with its UID, namespace and workload, and the first node of its labels.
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
