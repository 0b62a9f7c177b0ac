//! Connects the [`Replica`] to membership, the channel to the peers and the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use names::{Counters, Entry, Output, PeerTable, Replica};
use node_api::Problem;
use node_api::channel::Kind;
use node_api::config::Config;
use node_api::status::Warning;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::directory::Directory;
use super::outputs::Acknowledged;
use super::own::OwnTable;
use super::peers::{NamePeer, peers};
use super::stored::Stored;
use super::warning;
use crate::core::State;
use crate::membership::Membership;
use crate::overlay::Report;
use crate::peers::{Channel, Datagram};
use crate::system::random::random;

const MAX_QUEUED_DATAGRAMS: usize = 256;

/// The number of records with foreign addresses, for each peer that has any.
#[derive(Debug, Default)]
pub(super) struct RefusedRecords(BTreeMap<String, usize>);

impl RefusedRecords {
    pub fn count(&self) -> usize {
        self.0.values().sum()
    }

    pub fn warning(&self) -> Option<Warning> {
        let (node, _) = self.0.first_key_value()?;
        let text =
            format!("{node} publishes names for addresses outside its CIDRs, which are ignored");
        Some(warning(
            text,
            "compare the CIDRs that `heddle nodes` shows on both nodes",
        ))
    }
}

#[derive(Debug)]
pub(super) struct Replication {
    state: State,
    node: String,
    directory: Directory,
    replica: Replica,
    /// The origin of the replica's clock.
    start: Instant,
    channel: Channel,
    port: u16,
    datagrams: mpsc::Receiver<Datagram>,
    peers: BTreeMap<IpAddr, NamePeer>,
    /// Whether `peers` are all peers.
    is_settled: bool,
    refused: watch::Sender<RefusedRecords>,
    acknowledged: watch::Sender<Acknowledged>,
    stored: Stored,
}

impl Replication {
    pub fn new(config: &Config, state: &State, stored: Stored) -> Result<Self, Problem> {
        let channel = state.shared::<Channel>();
        Ok(Self {
            state: state.clone(),
            node: config.node_name.clone(),
            directory: state.shared(),
            replica: Replica::new(
                Arc::clone(&state.watch::<OwnTable>().borrow().0),
                random()?,
                Duration::ZERO,
            ),
            start: Instant::now(),
            datagrams: channel.register(&[Kind::Names], MAX_QUEUED_DATAGRAMS),
            channel,
            port: config.probe_port,
            peers: BTreeMap::new(),
            is_settled: false,
            refused: state.output(),
            acknowledged: state.output(),
            stored,
        })
    }

    pub async fn run(mut self) -> Infallible {
        let mut own = self.state.watch::<OwnTable>();
        let mut membership = self.state.watch::<Membership>();
        let mut report = self.state.watch::<Report>();
        let counters = self.state.output::<Counters>();
        loop {
            let store_at = self.stored.due_at();
            tokio::select! {
                Some(Datagram { from, bytes, .. }) = self.datagrams.recv() => {
                    // A peer that has no route yet repeats its request.
                    if self.peers.get(&from.ip()).is_none_or(|peer| peer.is_routed) {
                        self.replica.receive(from.ip(), &bytes, self.start.elapsed());
                        self.publish_acknowledgement(from.ip());
                    }
                }
                Ok(()) = own.changed() => {
                    self.replica.publish(Arc::clone(&own.borrow_and_update().0), self.start.elapsed());
                    self.stored.mark_outdated();
                }
                Ok(()) = membership.changed() => self.set_peers(&membership.borrow(), &report.borrow()),
                Ok(()) = report.changed() => self.set_peers(&membership.borrow(), &report.borrow()),
                () = sleep_until(self.start + self.replica.next_timer()) => {}
                () = sleep_until(store_at.unwrap_or(self.start)), if store_at.is_some() => {}
            }
            self.replica.advance(self.start.elapsed());
            self.handle_outputs().await;
            self.update_completeness();
            self.stored.store_if_due(self.peers.len());
            counters.send_replace(self.replica.counters());
        }
    }

    fn set_peers(&mut self, membership: &Membership, report: &Report) {
        let Some(peers) = peers(membership, report) else {
            return;
        };
        let former = std::mem::replace(&mut self.peers, peers);
        self.is_settled = membership.is_settled;
        let is_same = |one: &NamePeer, other: &NamePeer| one.node.name == other.node.name;
        for (address, peer) in &former {
            if !self
                .peers
                .get(address)
                .is_some_and(|new| is_same(new, peer))
            {
                self.replica.remove_peer(*address);
            }
        }
        let now = self.start.elapsed();
        for (address, peer) in &self.peers {
            self.replica.set_peer(*address, peer.is_up, now);
            if self.replica.copy(*address).is_none()
                && let Some(entry) = self.directory.read().index.get(&peer.node.name)
            {
                let (table, is_hidden) = (Arc::clone(&entry.table), entry.is_hidden);
                self.replica
                    .restore(*address, PeerTable { table, is_hidden });
            }
        }
        let is_changed = |(address, peer): &(&IpAddr, &NamePeer)| {
            former.get(address).is_none_or(|old| old.node != peer.node)
        };
        let changed: Vec<_> = self
            .peers
            .iter()
            .filter(is_changed)
            .map(|(address, _)| *address)
            .collect();
        changed
            .into_iter()
            .for_each(|address| self.update_entry(address));
        // Before membership has settled, a stored node that is no peer may still exist.
        if self.is_settled {
            self.remove_former_nodes();
        }
    }

    fn remove_former_nodes(&mut self) {
        let names = self.peers.values().map(|peer| peer.node.name.as_str());
        let current: BTreeSet<&str> = names.chain([self.node.as_str()]).collect();
        let content = self.directory.read();
        let nodes = content.index.entries().map(|(node, _)| node);
        let former: Vec<String> = nodes
            .filter(|node| !current.contains(node))
            .map(str::to_owned)
            .collect();
        drop(content);
        for node in former {
            self.directory.update(|content| content.remove(&node));
            self.acknowledged
                .send_if_modified(|all| all.0.remove(&node).is_some());
            self.refused
                .send_if_modified(|refused| refused.0.remove(&node).is_some());
            self.stored.mark_outdated();
        }
    }

    async fn handle_outputs(&mut self) {
        while let Some(output) = self.replica.next_output() {
            match output {
                Output::Changed(address) => self.update_entry(address),
                Output::Send(to, bytes) => {
                    if self.peers.get(&to).is_some_and(|peer| peer.is_routed) {
                        let source = self.channel.overlay_address(to);
                        self.channel
                            .send(source, (to, self.port).into(), &bytes)
                            .await;
                    }
                }
            }
        }
    }

    fn publish_acknowledgement(&self, address: IpAddr) {
        if let (Some(peer), Some(table)) =
            (self.peers.get(&address), self.replica.acknowledged(address))
        {
            self.acknowledged.send_if_modified(|all| {
                let former = all.0.insert(peer.node.name.clone(), Arc::clone(table));
                former.is_none_or(|former| former.hash() != table.hash())
            });
        }
    }

    fn update_entry(&mut self, address: IpAddr) {
        let (Some(NamePeer { node, .. }), Some(copy)) =
            (self.peers.get(&address), self.replica.copy(address))
        else {
            return;
        };
        let entry = Entry {
            cidrs: node.pod_cidrs.clone(),
            is_hidden: copy.is_hidden,
            table: Arc::clone(&copy.table),
        };
        let foreign = entry
            .table
            .records()
            .filter(|record| !entry.owns(record.address));
        self.refused
            .send_if_modified(|refused| match foreign.count() {
                0 => refused.0.remove(&node.name).is_some(),
                count => refused.0.insert(node.name.clone(), count).is_none(),
            });
        self.directory
            .update(|content| content.insert(&node.name, entry));
        self.stored.mark_outdated();
    }

    /// Never resets `is_complete`: otherwise every join would make lookups of unknown names fail on the other nodes.
    fn update_completeness(&mut self) {
        if self.is_settled
            && !self.directory.read().is_complete
            && self.replica.is_complete(self.start.elapsed())
        {
            self.directory.update(|content| content.is_complete = true);
            self.stored.mark_outdated();
        }
    }
}
