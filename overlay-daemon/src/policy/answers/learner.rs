//! Decides which answers to trust, and keeps the kernel's grants up to date.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use domain_rules::{GrantChanges, Reply, Streams};
use ipnetwork::IpNetwork;
use netlink::conntrack;
use node_api::config::Config;
use node_host::tables::POLICY_TABLE;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tracing::{debug, warn};

use super::resolvers::Resolvers;
use super::worker::StopSignal;
use crate::core::State;
use crate::enforcement::SharedAnswerStore;
use crate::enforcement::grants;
use crate::membership::Membership;
use crate::nft::{KernelTable, ManagedTable};
use crate::policy::enforcer::Enforcer;
use crate::policy::input::PolicyInput;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between conntrack dumps, as a multiple of the last dump's duration.
const DUMP_PAUSE: u32 = 10;

/// Records trusted resolvers' answers in the answer store, and writes the resulting grants to the
/// policy table. Shared by the threads that read answers.
pub struct Learner {
    pub resolvers: Resolvers,
    answer_store: SharedAnswerStore,
    /// Locked after the answer store.
    table: Mutex<KernelTable>,
    /// Locked before the answer store.
    cluster: Mutex<ClusterAddresses>,
    enforcer: Enforcer,
    min_ttl: u32,
    /// Whether we have warned about a pod with too many addresses. We only warn once.
    has_warned: AtomicBool,
}

/// Node and pod addresses, which answers must never open. Otherwise, the owner of an allowed name
/// could use it to bypass all NetworkPolicies.
struct ClusterAddresses {
    membership: watch::Receiver<Membership>,
    configured: Vec<IpNetwork>,
    cidrs: Vec<IpNetwork>,
    nodes: BTreeSet<IpAddr>,
}

impl Learner {
    /// Takes over the grants already in the kernel. `table` is the policy table.
    pub fn new(config: &Config, state: &State, table: KernelTable, enforcer: Enforcer) -> Self {
        let answer_store = state.shared::<SharedAnswerStore>();
        let mut membership = state.watch::<Membership>();
        match grants::read(POLICY_TABLE) {
            Ok(grants) => {
                for grant in &grants {
                    answer_store.lock().restore(grant, Instant::now());
                }
            }
            Err(error) => {
                warn!(%error, "cannot restore the resolved addresses, so pods have to resolve their domain names again")
            }
        }
        // This makes the first `refresh_cluster` read the membership.
        membership.mark_changed();
        Self {
            resolvers: Resolvers::new(config, state),
            answer_store,
            table: Mutex::new(table),
            cluster: Mutex::new(ClusterAddresses {
                membership,
                configured: config.cluster_cidrs.clone(),
                cidrs: Vec::new(),
                nodes: BTreeSet::new(),
            }),
            enforcer,
            min_ttl: config.domain_min_seconds.max(1),
            has_warned: AtomicBool::new(false),
        }
    }

    /// Whether the answer store tracks answers for the pod with this address.
    pub(super) fn knows(&self, pod: IpAddr) -> bool {
        !self.answer_store.lock().addresses_of(pod).is_empty()
    }

    /// Records one packet's answers in the answer store, omitting special and cluster addresses.
    /// Packets from untrusted resolvers are noted but not parsed. `streams` holds the pod's
    /// incomplete TCP messages.
    pub(super) fn learn(&self, reply: &Reply, streams: &mut Streams) {
        if !self.resolvers.is_trusted(reply.resolver) {
            self.answer_store
                .lock()
                .distrust(reply.pod, reply.resolver, Instant::now());
            return;
        }
        for mut answer in reply.answers(streams) {
            let cluster = self.refresh_cluster();
            answer
                .addresses
                .retain(|(address, _)| is_ordinary(*address) && !cluster.contains(*address));
            // `domain_min_seconds` keeps an address open for clients that use an answer beyond its
            // TTL.
            for (_, ttl) in answer.addresses.iter_mut() {
                *ttl = self.min_ttl.max(*ttl);
            }
            let has_room = self
                .answer_store
                .lock()
                .learn(reply.pod, &answer, Instant::now());
            if has_room {
                continue;
            }
            let had_warned = self.has_warned.swap(true, Ordering::Relaxed);
            if !had_warned {
                warn!(
                    "the pod at {} uses too many resolved addresses at once, so further ones are refused: allow their networks",
                    reply.pod
                );
            }
        }
    }

    /// Writes the answer store's changed grants to the kernel. Returns whether a transaction was
    /// necessary.
    pub(super) fn write(&self) -> bool {
        let mut answer_store = self.answer_store.lock();
        let changes = answer_store.take_changes();
        if changes == GrantChanges::default() {
            return false;
        }
        let patched = self
            .table
            .lock()
            .patch(|transaction| grants::change(transaction, &changes));
        if let Err(error) = patched {
            debug!(%error, "cannot write resolved addresses, so the table is replaced");
            self.enforcer.send(PolicyInput::Drift);
        }
        true
    }

    /// Expires answers, and keeps each pod within its memory limit. The kernel's elements have no
    /// timeouts, so nothing expires while no daemon is running.
    pub(super) fn sweep(&self, end: &StopSignal) {
        let mut next_dump = Instant::now();
        while end.wait(None, Instant::now() + SWEEP_INTERVAL) {
            // Called only for its side effect of removing grants.
            drop(self.refresh_cluster());
            let start = Instant::now();
            self.answer_store.lock().expire(start);
            if start >= next_dump {
                if let Err(error) = self.evict(start) {
                    warn!(%error, "cannot list the connections, so resolved addresses stay in memory");
                }
                next_dump = start + start.elapsed() * DUMP_PAUSE;
            }
            self.write();
        }
    }

    /// Evicts answers from pods that have too many. Pods with domain rules keep the addresses to
    /// which they have an open connection.
    fn evict(&self, now: Instant) -> netlink::Result<()> {
        let overfull = self.answer_store.lock().overfull();
        let with_rules = &overfull & &self.answer_store.lock().pods_with_rules();
        let mut open = HashSet::new();
        if !with_rules.is_empty() {
            conntrack::Handle::new()?.visit_open(
                |ends| with_rules.contains(&ends.initiator),
                |found| {
                    open.insert((found.addresses.initiator, found.addresses.responder));
                },
            )?;
        }
        for pod in overfull {
            self.answer_store
                .lock()
                .evict(pod, now, |address| open.contains(&(pod, address)));
        }
        Ok(())
    }

    /// Refreshes the cluster's addresses and returns them locked. Also removes the grants for any
    /// host that has become a node.
    fn refresh_cluster(&self) -> MutexGuard<'_, ClusterAddresses> {
        let mut cluster = self.cluster.lock();
        let has_changed = cluster.update();
        if has_changed {
            self.answer_store
                .lock()
                .forget_addresses(|address| cluster.contains(address));
        }
        cluster
    }
}

impl ClusterAddresses {
    /// Reads the membership if it has changed. Returns whether the addresses changed.
    fn update(&mut self) -> bool {
        let membership = self.membership.borrow_and_update();
        if !membership.has_changed() {
            return false;
        }
        let labeled = membership
            .labeled_nodes
            .iter()
            .flat_map(|nodes| nodes.iter())
            .flat_map(|node| &node.addresses);
        let nodes: BTreeSet<_> = membership
            .nodes
            .iter()
            .flat_map(|node| &node.endpoints)
            .chain(labeled)
            .copied()
            .collect();
        let of_nodes = membership
            .nodes
            .iter()
            .flat_map(|node| &node.pod_cidrs)
            .chain(&membership.own_cidrs);
        // Only the pod CIDRs outside of the configured cluster CIDRs need an entry of their own.
        let further =
            of_nodes.filter(|cidr| !self.configured.iter().any(|all| all.contains(cidr.ip())));
        let cidrs: Vec<_> = further.chain(&self.configured).copied().collect();
        let has_changed = nodes != self.nodes || cidrs != self.cidrs;
        self.nodes = nodes;
        self.cidrs = cidrs;
        has_changed
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.nodes.contains(&address) || self.cidrs.iter().any(|cidr| cidr.contains(address))
    }
}

/// Whether an answer may open this address. Link-local addresses are excluded because they include
/// cloud metadata services.
fn is_ordinary(address: IpAddr) -> bool {
    let is_link_local = matches!(address, IpAddr::V4(v4) if v4.is_link_local());
    services::is_host(address) && !is_link_local
}
