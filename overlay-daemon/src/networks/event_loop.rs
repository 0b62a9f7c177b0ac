//! Each round reads the members, writes the rules, and answers the requests.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use cni::admission::Admission;
use node_api::config::Config;
use node_api::{Problem, overlay_addresses};
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::Topology;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::compilation::Compilation;
use super::kernel::Kernel;
use super::ledger::Ledger;
use super::limits::{self, Refusal};
use super::peer_file::PeerFile;
use super::table::Surroundings;
use crate::core::{State, publish};
use crate::membership::Membership;
use crate::membership::source::OwnNode;
use crate::names::directory::{Content, Directory};
use crate::names::outputs::{Acknowledged, LocalMembers};

/// How long a new container waits until the peers know it, so that its first packet passes.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long the rules of the previous daemon stay while this one catches up with its peers.
const START_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_QUEUED_REQUESTS: usize = 64;

#[derive(Debug)]
pub(super) enum NetworkRequest {
    Admit(Admission, oneshot::Sender<Result<(), Refusal>>),
    /// Why a connection from the first address to the second is refused.
    Explain([IpAddr; 2], oneshot::Sender<Option<&'static str>>),
}

/// Why the kernel's rules are outdated.
#[derive(Debug, Default, PartialEq)]
pub(super) struct RulesProblem(pub Option<Problem>);

pub(super) struct EventLoop {
    config: Config,
    state: State,
    directory: Directory,
    membership: watch::Receiver<Membership>,
    local: watch::Receiver<LocalMembers>,
    acknowledged: watch::Receiver<Acknowledged>,
    requests: mpsc::Receiver<NetworkRequest>,
    endpoints: watch::Receiver<Vec<IpAddr>>,
    drift_sender: mpsc::UnboundedSender<()>,
    drift: mpsc::UnboundedReceiver<()>,
    ledger: Ledger,
    peer_file: PeerFile,
    compilation: Compilation,
    /// `None` until the cluster has a member.
    kernel: Option<Kernel>,
    has_inherited_rules: bool,
}

impl EventLoop {
    pub fn new(config: &Config, state: &State) -> Result<Self, Problem> {
        let (drift_sender, drift) = mpsc::unbounded_channel();
        let mut event_loop = Self {
            config: config.clone(),
            state: state.clone(),
            directory: state.shared(),
            membership: state.watch(),
            local: state.watch(),
            acknowledged: state.watch(),
            requests: state.open_queue(MAX_QUEUED_REQUESTS),
            endpoints: state.shared::<OwnNode>().endpoints.subscribe(),
            drift_sender,
            drift,
            ledger: Ledger::new(config),
            peer_file: PeerFile::new(config.run_dir.clone()),
            compilation: Compilation::default(),
            kernel: None,
            has_inherited_rules: netlink::nft::Handle::new()?.has_table(NETWORKS_TABLE)?,
        };
        if !event_loop.has_inherited_rules {
            // The first round reports a failure.
            let _ = event_loop.read_local().and_then(|_| event_loop.write());
        }
        Ok(event_loop)
    }

    pub async fn run(mut self) -> Infallible {
        let mut members = self.directory.read().watch_members();
        if self.has_inherited_rules {
            let peers = self.running_peers();
            let are_in_touch = self
                .acknowledged
                .wait_for(|all| peers.iter().all(|peer| all.0.contains_key(peer)));
            drop(timeout(START_TIMEOUT, are_in_touch).await);
        }
        let mut requests = Vec::new();
        loop {
            members.mark_unchanged();
            let result = self.round().await;
            requests
                .drain(..)
                .for_each(|request| self.answer(request, &result));
            publish(&self.state.output(), RulesProblem(self.problem(&result)));
            let has_rules = self.has_rules();
            let sweep_at = self.sweep_if_due();
            tokio::select! {
                1.. = self.requests.recv_many(&mut requests, MAX_QUEUED_REQUESTS) => {}
                Ok(()) = members.changed() => {}
                Ok(()) = self.local.changed() => {}
                Ok(()) = self.membership.changed(), if has_rules => {}
                Ok(()) = self.acknowledged.changed(), if self.ledger.awaits_acknowledgements() => {}
                Ok(()) = self.endpoints.changed(), if has_rules => {}
                Some(()) = self.drift.recv() => {}
                () = sleep_until(sweep_at.unwrap_or_else(Instant::now)), if sweep_at.is_some() => {}
                () = sleep(RETRY_DELAY), if result.is_err() => {}
            }
        }
    }

    fn problem(&self, round: &Result<(), Problem>) -> Option<Problem> {
        match round {
            // An unreadable directory is a warning of `names`, as long as no rule depends on it.
            Err(problem) => self.has_rules().then(|| problem.clone()),
            Ok(()) if self.config.names || self.ledger.members().is_empty() => None,
            Ok(()) => {
                let cause = r#""names" is false, but containers have other networks than "heddle""#;
                let remedy = "set it to true, or remove these containers";
                Some(Problem::new("networks", cause).with_remedy(remedy))
            }
        }
    }

    /// Returns the time of a sweep that is still to come.
    fn sweep_if_due(&mut self) -> Option<Instant> {
        let connections = &mut self.kernel.as_mut()?.connections;
        if connections.sweep_due_at()? <= Instant::now() {
            connections.sweep(self.compilation.isolation.rules());
        }
        connections.sweep_due_at()
    }

    fn has_rules(&self) -> bool {
        self.has_inherited_rules || !self.compilation.is_empty()
    }

    async fn round(&mut self) -> Result<(), Problem> {
        let new = self.read_local()?;
        let peers = if new.is_empty() {
            BTreeSet::new()
        } else {
            self.running_peers()
        };
        let are_known = self.acknowledged.wait_for(|tables| {
            self.ledger.acknowledge(tables);
            !new.iter()
                .flat_map(|address| self.ledger.unaware_nodes(*address))
                .any(|node| peers.contains(node))
        });
        drop(timeout(ACKNOWLEDGEMENT_TIMEOUT, are_known).await);
        // The leases may have changed meanwhile.
        if self.local.has_changed().unwrap_or_default() {
            self.read_local()?;
            self.ledger.acknowledge(&self.acknowledged.borrow());
        }
        self.write()
    }

    /// Returns the addresses of new interfaces.
    fn read_local(&mut self) -> Result<Vec<IpAddr>, Problem> {
        let members = self.local.borrow_and_update().0.clone();
        let members = members.ok_or_else(|| {
            Problem::new("networks", "the leases of the containers cannot be read")
        })?;
        let directory = self.directory.read();
        let peers: Vec<&str> = directory
            .index
            .entries()
            .map(|(node, _)| node)
            .filter(|node| *node != self.config.node_name)
            .collect();
        Ok(self.ledger.set_members(members, peers.into_iter()))
    }

    fn running_peers(&self) -> BTreeSet<String> {
        let directory = self.directory.read();
        let entries = directory.index.entries();
        entries
            .filter(|(node, entry)| !entry.is_hidden && *node != self.config.node_name)
            .map(|(node, _)| node.to_owned())
            .collect()
    }

    fn write(&mut self) -> Result<(), Problem> {
        let mut remote = self.directory.read().members().clone();
        remote.remove(&self.config.node_name);
        self.peer_file.update(self.ledger.members(), &remote);
        self.compilation.set_members(remote, &self.ledger);
        if !self.has_rules() && self.kernel.is_none() {
            return self.ledger.commit(|| Ok(()));
        }
        let topology = self.topology(&self.directory.read());
        let pod_cidrs = topology
            .node_cidrs
            .get(&self.config.node_name)
            .cloned()
            .unwrap_or_default();
        let surroundings = Surroundings {
            cluster_cidrs: self.config.cluster_cidrs.clone(),
            pod_cidrs,
            endpoints: self.endpoints.borrow().clone(),
            names_port: self.config.names_port,
        };
        let changes = self.compilation.isolation.take_changes(topology);
        let kernel = match &mut self.kernel {
            Some(kernel) => kernel,
            none => none.insert(Kernel::new(&self.config, &self.state, &self.drift_sender)?),
        };
        self.ledger.commit(|| {
            kernel.write_rules(surroundings, self.compilation.isolation.rules(), &changes)?;
            Ok(kernel.write_ports(self.compilation.ports(), &self.compilation.isolation)?)
        })?;
        self.has_inherited_rules = false;
        Ok(())
    }

    /// The directory has the stored nodes before membership knows any.
    fn topology(&self, directory: &Content) -> Topology {
        let membership = self.membership.borrow();
        let stored = directory
            .index
            .entries()
            .map(|(node, entry)| (node.to_owned(), entry.cidrs.clone()));
        let node_cidrs: BTreeMap<_, _> = stored
            .chain(
                membership
                    .nodes
                    .iter()
                    .map(|node| (node.name.clone(), node.pod_cidrs.clone())),
            )
            .collect();
        let in_overlay = node_cidrs
            .values()
            .flatten()
            .copied()
            .flat_map(overlay_addresses);
        Topology {
            cluster_cidrs: self.config.cluster_cidrs.clone(),
            hosts: in_overlay
                .chain(
                    membership
                        .nodes
                        .iter()
                        .flat_map(|node| node.endpoints.iter().copied()),
                )
                .collect(),
            node_cidrs,
        }
    }

    fn answer(&self, request: NetworkRequest, round: &Result<(), Problem>) {
        match request {
            NetworkRequest::Admit(new, reply) => {
                _ = reply.send(
                    round
                        .clone()
                        .map_err(Refusal::NoRules)
                        .and_then(|()| self.check(&new)),
                )
            }
            NetworkRequest::Explain([source, destination], reply) => {
                _ = reply.send(self.compilation.isolation.refusal(source, destination))
            }
        }
    }

    fn check(&self, new: &Admission) -> Result<(), Refusal> {
        if !self.config.source_check && !new.networks.are_default() {
            return Err(Refusal::Unavailable);
        }
        limits::check(new, self.ledger.members(), &self.directory.read())
    }
}
