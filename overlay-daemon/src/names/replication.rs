//! Connects the [`Replica`] to membership, the channel to the peers and the directory.
//!
//! The replica gets this node's table, the list of the peers, and their datagrams. It returns
//! datagrams to send, and copies of the peers' tables, which go to the directory. The
//! acknowledgements of the peers are published for the networks.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use names::{Counters, NodeTable, Output, PeerTable, Replica};
use node_api::Problem;
use node_api::config::Config;
use node_api::status::Warning;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::directory::Directory;
use super::outputs::Acknowledged;
use super::own::OwnTable;
use super::peers::{NamePeer, peers};
use super::stored::StoredDirectory;
use super::transport::Transport;
use super::warning;
use crate::core::State;
use crate::membership::Membership;
use crate::overlay::OverlayReport;
use crate::peers::Datagram;
use crate::system::random::random;

/// The number of records with foreign addresses, per peer. Peers with none are omitted.
#[derive(Debug, Default)]
pub(super) struct RefusedRecords(BTreeMap<String, usize>);

impl RefusedRecords {
    /// The total of all peers.
    pub fn count(&self) -> usize {
        self.0.values().sum()
    }

    /// The warning about the first such peer, if there is one.
    pub fn warning(&self) -> Option<Warning> {
        let (node, _) = self.0.first_key_value()?;
        let text =
            format!("{node} publishes names for addresses outside its subnets, which are ignored");
        Some(warning(
            text,
            "compare the subnets that `heddle nodes` shows on both nodes",
        ))
    }
}

/// The task that exchanges tables with the peers.
#[derive(Debug)]
pub(super) struct Replication<T> {
    state: State,
    node: String,
    directory: Directory,
    replica: Replica,
    /// The origin of the replica's clock.
    start: Instant,
    transport: T,
    peers: BTreeMap<IpAddr, NamePeer>,
    /// Whether `peers` is complete.
    is_settled: bool,
    refused: watch::Sender<RefusedRecords>,
    acknowledged: watch::Sender<Acknowledged>,
    stored: StoredDirectory,
}

impl<T: Transport> Replication<T> {
    /// Fails if the kernel provides no random numbers.
    pub fn new(
        config: &Config,
        state: &State,
        stored: StoredDirectory,
        transport: T,
    ) -> Result<Self, Problem> {
        let own_table = Arc::clone(&state.watch::<OwnTable>().borrow().0);
        let seed = random()?;
        Ok(Self {
            state: state.clone(),
            node: config.node_name.clone(),
            directory: state.shared(),
            // The replica's clock counts from `start`, so it is zero now.
            replica: Replica::new(own_table, seed, Duration::ZERO),
            start: Instant::now(),
            transport,
            peers: BTreeMap::new(),
            is_settled: false,
            refused: state.output(),
            acknowledged: state.output(),
            stored,
        })
    }

    /// Passes each event to the replica, and then does what the replica asks for.
    pub async fn run(mut self) -> Infallible {
        let mut own = self.state.watch::<OwnTable>();
        let mut membership = self.state.watch::<Membership>();
        let mut report = self.state.watch::<OverlayReport>();
        let counters = self.state.output::<Counters>();
        loop {
            tokio::select! {
                Some(datagram) = self.transport.receive() => self.receive(&datagram),
                Ok(()) = own.changed() => self.set_own_table(&own.borrow_and_update()),
                Ok(()) = membership.changed() => self.set_peers(&membership.borrow(), &report.borrow()),
                Ok(()) = report.changed() => self.set_peers(&membership.borrow(), &report.borrow()),
                () = sleep_until(self.start + self.replica.next_timer()) => {}
                () = ticks::until(self.stored.due_at()) => {}
            }
            self.replica.advance(self.now());
            self.handle_outputs().await;
            self.update_completeness();
            self.stored.store_if_due(self.peers.len());
            counters.send_replace(self.replica.counters());
        }
    }

    /// The time on the replica's clock.
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn receive(&mut self, datagram: &Datagram) {
        let from = datagram.from.ip();
        // No reply can be sent to a peer that has no route yet. The peer repeats its request.
        let lacks_route = self.peers.get(&from).is_some_and(|peer| !peer.is_routed);
        if lacks_route {
            return;
        }
        self.replica.receive(from, &datagram.bytes, self.now());
        self.publish_acknowledgement(from);
    }

    fn set_own_table(&mut self, OwnTable(table): &OwnTable) {
        self.replica.publish(Arc::clone(table), self.now());
        self.stored.mark_outdated();
    }

    /// Syncs the replica and the directory with the current peers. Does nothing while the peers are
    /// unknown.
    fn set_peers(&mut self, membership: &Membership, report: &OverlayReport) {
        let Some(peers) = peers(membership, report) else {
            return;
        };
        let former = mem::replace(&mut self.peers, peers);
        self.is_settled = membership.is_settled;
        self.remove_peers_from_replica(&former);
        self.add_peers_to_replica();
        // Refresh each new or changed peer's directory entry, which has a copy of its CIDRs.
        let mut changed = Vec::new();
        for (address, peer) in &self.peers {
            if former.get(address).is_none_or(|old| old.node != peer.node) {
                changed.push(*address);
            }
        }
        for address in changed {
            self.update_entry(address);
        }
        // Until membership settles, a stored node that is not a peer may still exist.
        if self.is_settled {
            self.remove_former_nodes();
        }
    }

    /// Makes the replica forget each `former` peer whose address is unused or belongs to another
    /// node.
    fn remove_peers_from_replica(&mut self, former: &BTreeMap<IpAddr, NamePeer>) {
        for (address, old) in former {
            let current = self.peers.get(address);
            let is_same_node = current.is_some_and(|new| new.node.name == old.node.name);
            if !is_same_node {
                self.replica.remove_peer(*address);
            }
        }
    }

    /// Tells the replica about each peer and its state. If the replica has no copy of a peer's
    /// table, seeds it from the directory, which may hold one saved by the previous daemon.
    fn add_peers_to_replica(&mut self) {
        let now = self.now();
        for (&address, peer) in &self.peers {
            self.replica.set_peer(address, peer.is_up, now);
            if self.replica.copy(address).is_some() {
                continue;
            }
            if let Some(entry) = self.directory.read().index.get(&peer.node.name) {
                let copy = PeerTable {
                    table: Arc::clone(&entry.table),
                    is_hidden: entry.is_hidden,
                };
                self.replica.restore(address, copy);
            }
        }
    }

    /// Removes the nodes that have left the cluster from the directory and from the outputs.
    fn remove_former_nodes(&mut self) {
        for node in self.former_nodes() {
            self.directory.update(|content| content.remove(&node));
            self.acknowledged
                .send_if_modified(|tables| tables.0.remove(&node).is_some());
            self.publish_refused_count(&node, 0);
            self.stored.mark_outdated();
        }
    }

    /// The nodes in the directory that are neither a peer nor this node.
    fn former_nodes(&self) -> Vec<String> {
        let peers = self.peers.values().map(|peer| peer.node.name.as_str());
        let current: BTreeSet<&str> = peers.chain([self.node.as_str()]).collect();
        let content = self.directory.read();
        let nodes = content.index.entries().map(|(node, _)| node);
        nodes
            .filter(|node| !current.contains(node))
            .map(str::to_owned)
            .collect()
    }

    /// Sends the replica's datagrams, and copies the tables that have changed to the directory.
    async fn handle_outputs(&mut self) {
        while let Some(output) = self.replica.take_output() {
            match output {
                Output::Changed(address) => self.update_entry(address),
                Output::Send(to, bytes) => {
                    if self.peers.get(&to).is_some_and(|peer| peer.is_routed) {
                        self.transport.send(to, &bytes).await;
                    }
                }
            }
        }
    }

    /// Publishes which version of this node's table a peer holds, if the replica knows.
    fn publish_acknowledgement(&self, address: IpAddr) {
        let Some(peer) = self.peers.get(&address) else {
            return;
        };
        let Some(table) = self.replica.acknowledged(address) else {
            return;
        };
        self.acknowledged.send_if_modified(|tables| {
            let former = tables.0.insert(peer.node.name.clone(), Arc::clone(table));
            former.is_none_or(|former| former.hash() != table.hash())
        });
    }

    /// Puts the replica's copy of a peer's table into the directory, if there is a copy.
    fn update_entry(&mut self, address: IpAddr) {
        let Some(NamePeer { node, .. }) = self.peers.get(&address) else {
            return;
        };
        let Some(copy) = self.replica.copy(address) else {
            return;
        };
        let entry = NodeTable {
            cidrs: node.pod_cidrs.clone(),
            is_hidden: copy.is_hidden,
            table: Arc::clone(&copy.table),
        };
        let records = entry.table.records();
        let foreign = records.filter(|record| !entry.owns(record.address));
        self.publish_refused_count(&node.name, foreign.count());
        self.directory
            .update(|content| content.insert(&node.name, entry));
        self.stored.mark_outdated();
    }

    /// Records how many records of a node have foreign addresses. The receivers are notified only
    /// if the node enters or leaves the list, because the warning does not contain the count.
    fn publish_refused_count(&self, node: &str, count: usize) {
        self.refused.send_if_modified(|refused| {
            if count == 0 {
                let former = refused.0.remove(node);
                former.is_some()
            } else {
                let former = refused.0.insert(node.to_owned(), count);
                former.is_none()
            }
        });
    }

    /// Marks the directory as complete when the tables of all peers have arrived or are overdue.
    /// Never resets `is_complete`: otherwise every join would make lookups of unknown names fail on
    /// the other nodes.
    fn update_completeness(&mut self) {
        if !self.is_settled || self.directory.read().is_complete {
            return;
        }
        if self.replica.is_complete(self.now()) {
            self.directory.update(|content| content.is_complete = true);
            self.stored.mark_outdated();
        }
    }
}
