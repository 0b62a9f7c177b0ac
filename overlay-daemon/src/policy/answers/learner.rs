//! Decides which answers count, and keeps the kernel's grants up to date.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base::sync::{Mutex, MutexGuard};
use domain_rules::{GrantChanges, Reply, Streams};
use ipnetwork::IpNetwork;
use netlink::conntrack;
use node_api::config::Config;
use node_host::tables::POLICY_TABLE;
use tokio::sync::watch;
use tracing::{debug, warn};

use super::resolvers::Resolvers;
use super::worker::End;
use crate::core::State;
use crate::enforcement::SharedBook;
use crate::enforcement::grants;
use crate::membership::Membership;
use crate::nft::{KernelTable, ManagedTable};
use crate::policy::enforcer::Enforcer;
use crate::policy::input::Input;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// After a list of the connections, the next one waits for this multiple of its duration.
const DUMP_PAUSE: u32 = 10;

pub struct Learner {
    pub resolvers: Resolvers,
    book: SharedBook,
    /// Locked after the book.
    table: Mutex<KernelTable>,
    /// Locked before the book.
    cluster: Mutex<Cluster>,
    enforcer: Enforcer,
    min_ttl: u32,
    has_warned: AtomicBool,
}

/// The addresses of nodes and pods. Whoever owns an allowed name could otherwise open them, against all NetworkPolicies.
struct Cluster {
    membership: watch::Receiver<Membership>,
    configured: Vec<IpNetwork>,
    cidrs: Vec<IpNetwork>,
    nodes: BTreeSet<IpAddr>,
}

impl Learner {
    /// Takes over the grants in the kernel. `table` is that of the policies.
    pub fn new(config: &Config, state: &State, table: KernelTable, enforcer: Enforcer) -> Self {
        let (book, mut membership) = (state.shared::<SharedBook>(), state.watch::<Membership>());
        match grants::read(POLICY_TABLE) {
            Ok(grants) => grants
                .iter()
                .for_each(|grant| book.lock().restore(grant, Instant::now())),
            Err(error) => warn!(%error, "pods have to resolve their domain names again"),
        }
        membership.mark_changed();
        Self {
            resolvers: Resolvers::new(config, state),
            book,
            table: Mutex::new(table),
            cluster: Mutex::new(Cluster {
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

    pub(super) fn knows(&self, pod: IpAddr) -> bool {
        !self.book.lock().addresses_of(pod).is_empty()
    }

    /// The packets of untrusted resolvers are not parsed.
    pub(super) fn read(&self, reply: &Reply, streams: &mut Streams) {
        if !self.resolvers.contains(reply.resolver) {
            return self
                .book
                .lock()
                .distrust(reply.pod, reply.resolver, Instant::now());
        }
        for mut answer in reply.answers(streams) {
            let cluster = self.cluster();
            answer
                .addresses
                .retain(|(address, _)| is_ordinary(*address) && !cluster.contains(*address));
            answer
                .addresses
                .iter_mut()
                .for_each(|(_, ttl)| *ttl = self.min_ttl.max(*ttl));
            if !self.book.lock().learn(reply.pod, &answer, Instant::now())
                && !self.has_warned.swap(true, Ordering::Relaxed)
            {
                warn!(
                    "the pod at {} uses too many resolved addresses at once, so further ones are refused: allow their networks",
                    reply.pod
                );
            }
        }
    }

    /// Returns whether a transaction was necessary.
    pub(super) fn write(&self) -> bool {
        let mut book = self.book.lock();
        let changes = book.take_changes();
        if changes == GrantChanges::default() {
            return false;
        }
        if let Err(error) = self
            .table
            .lock()
            .patch(|transaction| grants::change(transaction, &changes))
        {
            debug!(%error, "cannot write resolved addresses, so the table is replaced");
            self.enforcer.send(Input::Drift);
        }
        true
    }

    /// Ends expired answers, and keeps each pod within its memory. The kernel has no timeouts, so nothing expires without a daemon.
    pub(super) fn sweep(&self, end: &End) {
        let mut next_dump = Instant::now();
        while end.wait(None, Instant::now() + SWEEP_INTERVAL) {
            drop(self.cluster());
            let start = Instant::now();
            self.book.lock().expire(start);
            if start >= next_dump {
                if let Err(error) = self.evict(start) {
                    warn!(%error, "cannot list the connections, so resolved addresses stay in memory");
                }
                next_dump = start + start.elapsed() * DUMP_PAUSE;
            }
            self.write();
        }
    }

    fn evict(&self, now: Instant) -> netlink::Result<()> {
        let overfull = self.book.lock().overfull();
        let (with_rules, mut open) = (&overfull & &self.book.lock().selected(), HashSet::new());
        if !with_rules.is_empty() {
            conntrack::Handle::new()?.visit_open(
                |ends| with_rules.contains(&ends.initiator),
                |found| _ = open.insert((found.addresses.initiator, found.addresses.responder)),
            )?;
        }
        for pod in overfull {
            self.book
                .lock()
                .evict(pod, now, |address| open.contains(&(pod, address)));
        }
        Ok(())
    }

    /// A host that becomes a node loses its grants.
    fn cluster(&self) -> MutexGuard<'_, Cluster> {
        let mut cluster = self.cluster.lock();
        if cluster.update() {
            self.book
                .lock()
                .forget_addresses(|address| cluster.contains(address));
        }
        cluster
    }
}

impl Cluster {
    /// Returns whether there are other addresses than before.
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
        let further =
            of_nodes.filter(|cidr| !self.configured.iter().any(|all| all.contains(cidr.ip())));
        let cidrs: Vec<_> = further.chain(&self.configured).copied().collect();
        let has_changed = (&nodes, &cidrs) != (&self.nodes, &self.cidrs);
        (self.nodes, self.cidrs) = (nodes, cidrs);
        has_changed
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.nodes.contains(&address) || self.cidrs.iter().any(|cidr| cidr.contains(address))
    }
}

/// Link-local addresses include the metadata services of clouds.
fn is_ordinary(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    !(is_special || address.is_loopback() || address.is_multicast() || address.is_unspecified())
}
