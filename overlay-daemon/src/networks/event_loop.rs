//! The loop that keeps the network rules applied.
//!
//! A round runs after every request, and after every change to the residents, nodes or tables. It
//! reads the local residents, waits briefly for the peers to acknowledge new ones, and writes the
//! rules. Requests are answered afterwards, so a container is only admitted once its rules are
//! applied.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use async_util::ticks;
use base::Protocol;
use cni::admission::Admission;
use cni_plugins::disconnection;
use node_api::config::Config;
use node_api::{Problem, overlay_addresses};
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::{PORT_NOT_ALLOWED, Topology};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::compilation::Compilation;
use super::host::Host;
use super::kernel::Kernel;
use super::ledger::Ledger;
use super::limits::{self, Refusal};
use super::peer_file::PeerFile;
use super::table::FixedRuleInputs;
use crate::core::{State, publish};
use crate::membership::Membership;
use crate::membership::source::OwnNode;
use crate::names::directory::Directory;
use crate::names::outputs::{Acknowledged, LocalResidents};

/// How long a new container waits for the peers to learn of it, so that its first packet gets
/// through.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long the previous daemon's rules are kept while we catch up with the peers.
const START_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_QUEUED_REQUESTS: usize = 64;

/// A request from the HTTP routes. The reply follows after the next round.
#[derive(Debug)]
pub(super) enum NetworkRequest {
    /// Asks whether a new attachment may start.
    Admit {
        admission: Admission,
        reply: oneshot::Sender<Result<(), Refusal>>,
    },
    /// Asks why a connection is refused. The reply is `None` if the connection is allowed.
    Explain {
        source: IpAddr,
        destination: IpAddr,
        port: Option<(Protocol, u16)>,
        reply: oneshot::Sender<Option<&'static str>>,
    },
}

/// Why the kernel's rules are outdated.
#[derive(Debug, Default, PartialEq)]
pub(super) struct RulesProblem(pub Option<Problem>);

/// Whether this daemon has written the networks' tables, or found that none are needed.
#[derive(Debug, Default, PartialEq)]
pub struct NetworkRules {
    pub are_written: bool,
}

pub(super) struct EventLoop<H: Host> {
    config: Config,
    state: State,
    host: H,
    directory: Directory,
    membership: watch::Receiver<Membership>,
    local: watch::Receiver<LocalResidents>,
    acknowledged: watch::Receiver<Acknowledged>,
    requests: mpsc::Receiver<NetworkRequest>,
    /// The underlay addresses of this node.
    endpoints: watch::Receiver<Vec<IpAddr>>,
    drift_sender: mpsc::UnboundedSender<()>,
    /// Receives a message when another program changes a table.
    drift: mpsc::UnboundedReceiver<()>,
    ledger: Ledger,
    peer_file: PeerFile,
    compilation: Compilation,
    /// `None` until the cluster has a resident.
    kernel: Option<Kernel<H>>,
    /// Whether the kernel still has the previous daemon's rules.
    has_inherited_rules: bool,
}

impl<H: Host> EventLoop<H> {
    /// Immediately writes the rules for the stored residents, unless the kernel still has the
    /// previous daemon's rules.
    pub fn new(config: &Config, state: &State, host: H) -> Result<Self, Problem> {
        let has_inherited_rules = host.has_table(NETWORKS_TABLE)?;
        let (drift_sender, drift) = mpsc::unbounded_channel();
        let mut event_loop = Self {
            config: config.clone(),
            state: state.clone(),
            host,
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
            has_inherited_rules,
        };
        if !has_inherited_rules {
            let written = event_loop.write_first_rules();
            if let Err(problem) = written {
                // The first round retries, and reports the problem if it fails too.
                debug!(%problem, "cannot write the rules of networks at the start");
            }
        }
        Ok(event_loop)
    }

    /// Writes the rules without waiting for the peers.
    fn write_first_rules(&mut self) -> Result<(), Problem> {
        self.read_local_residents()?;
        self.write_rules()
    }

    /// Runs a round after each event, answers the requests, and publishes the [`RulesProblem`].
    pub async fn run(mut self) -> Infallible {
        let mut residents = self.directory.read().watch_residents();
        // Keep the previous daemon's rules while we catch up with the peers.
        if self.has_inherited_rules {
            self.wait_for_contact_with_peers().await;
        }
        let mut requests = Vec::new();
        loop {
            residents.mark_unchanged();
            let result = self.run_round().await;
            if result.is_ok() {
                publish(&self.state.output(), NetworkRules { are_written: true });
            } else {
                self.host.set_open_pairs(None);
            }
            for request in requests.drain(..) {
                self.answer(request, &result);
            }
            publish(&self.state.output(), RulesProblem(self.problem(&result)));
            let mut next_sweep = None;
            if let Some(kernel) = &mut self.kernel {
                let rules = self.compilation.isolation.rules();
                kernel.connections.sweep_if_due(rules);
                next_sweep = kernel.connections.sweep_due_at();
            }
            let has_rules = self.has_rules();
            tokio::select! {
                1.. = self.requests.recv_many(&mut requests, MAX_QUEUED_REQUESTS) => {}
                Ok(()) = residents.changed() => {}
                Ok(()) = self.local.changed() => {}
                Ok(()) = self.membership.changed(), if has_rules => {}
                Ok(()) = self.acknowledged.changed(), if self.ledger.awaits_acknowledgements() => {}
                Ok(()) = self.endpoints.changed(), if has_rules => {}
                Some(()) = self.drift.recv() => {}
                () = ticks::until(next_sweep) => {}
                () = sleep(RETRY_DELAY), if result.is_err() => {}
                () = self.peer_file.retry.due() => {}
            }
        }
    }

    /// Waits until every running peer has acknowledged some version of this node's table, but no
    /// longer than [`START_TIMEOUT`].
    async fn wait_for_contact_with_peers(&mut self) {
        let peers = self.running_peers();
        let have_all_answered =
            |tables: &Acknowledged| peers.iter().all(|peer| tables.0.contains_key(peer));
        tokio::select! {
            // The channel closes only when the daemon exits, so there is no error to handle.
            _ = self.acknowledged.wait_for(have_all_answered) => {}
            () = sleep(START_TIMEOUT) => {}
        }
    }

    /// Brings the kernel's rules up to date.
    async fn run_round(&mut self) -> Result<(), Problem> {
        let new_addresses = self.read_local_residents()?;
        self.wait_for_acknowledgements(&new_addresses).await;
        // The leases may have changed during the wait. The call cannot fail, because `state` keeps
        // the sender alive.
        if self.local.has_changed().unwrap_or_default() {
            self.read_local_residents()?;
            self.ledger.acknowledge(&self.acknowledged.borrow());
        }
        self.write_rules()?;
        // The plugin writes its own table to block containers that are disconnected while the
        // daemon is stopped. Our rules cover those containers at this point, so delete the plugin's
        // table.
        Ok(self.host.delete_table(disconnection::TABLE)?)
    }

    /// Passes the local residents and the peers to the ledger. Returns the addresses of new
    /// interfaces.
    fn read_local_residents(&mut self) -> Result<Vec<IpAddr>, Problem> {
        let residents = self.local.borrow_and_update().0.clone();
        let residents = residents.ok_or_else(|| {
            Problem::new("networks", "the leases of the containers cannot be read")
        })?;
        let directory = self.directory.read();
        let peers: BTreeSet<&str> = directory
            .index
            .entries()
            .map(|(node, _)| node)
            .filter(|node| *node != self.config.node_name)
            .collect();
        Ok(self.ledger.set_residents(residents, &peers))
    }

    /// Passes acknowledgements to the ledger until all running peers know the networks of
    /// `new_addresses`, but no longer than [`ACKNOWLEDGEMENT_TIMEOUT`].
    async fn wait_for_acknowledgements(&mut self, new_addresses: &[IpAddr]) {
        let awaited_peers = if new_addresses.is_empty() {
            BTreeSet::new()
        } else {
            self.running_peers()
        };
        let deadline = Instant::now() + ACKNOWLEDGEMENT_TIMEOUT;
        loop {
            self.ledger
                .acknowledge(&self.acknowledged.borrow_and_update());
            let is_any_peer_unaware = new_addresses
                .iter()
                .flat_map(|address| self.ledger.unaware_nodes(*address))
                .any(|node| awaited_peers.contains(node));
            if !is_any_peer_unaware {
                return;
            }
            tokio::select! {
                Ok(()) = self.acknowledged.changed() => {}
                () = sleep_until(deadline) => return,
            }
        }
    }

    /// The names of the other nodes in the directory, excluding nodes whose table is hidden because
    /// they are down or silent.
    fn running_peers(&self) -> BTreeSet<String> {
        let directory = self.directory.read();
        let entries = directory.index.entries();
        entries
            .filter(|(node, entry)| !entry.is_hidden && *node != self.config.node_name)
            .map(|(node, _)| node.to_owned())
            .collect()
    }

    /// Compiles the rules for the residents of all nodes, and writes both nftables tables, the peer
    /// file and the ledger's file.
    fn write_rules(&mut self) -> Result<(), Problem> {
        let mut remote = self.directory.read().residents().clone();
        remote.remove(&self.config.node_name);
        let topology = self.topology();
        self.peer_file
            .update(self.ledger.residents(), &remote, &topology.hosts);
        self.compilation.set_residents(remote, &self.ledger);
        if !self.has_rules() && self.kernel.is_none() {
            // There are no tables to write or to delete, but the ledger's file may list former
            // residents.
            let changes = self.compilation.isolation.take_pair_changes();
            self.host.set_open_pairs(Some(changes));
            return self.ledger.commit(|| Ok(()));
        }
        let fixed_inputs = self.fixed_rule_inputs(&topology);
        let changes = self.compilation.take_changes(topology);
        let kernel = match &mut self.kernel {
            Some(kernel) => kernel,
            unopened => {
                let log_group = self.config.flow_log_group;
                unopened.insert(Kernel::open(&self.host, log_group, &self.drift_sender)?)
            }
        };
        let ports = self.compilation.ports();
        let isolation = &mut self.compilation.isolation;
        self.ledger.commit(|| {
            kernel.write_rules(fixed_inputs, isolation, &changes)?;
            kernel.write_ports(ports, isolation)?;
            self.host
                .set_open_pairs(Some(isolation.take_pair_changes()));
            Ok(())
        })?;
        self.has_inherited_rules = false;
        Ok(())
    }

    /// Whether the kernel has network rules, or should have them.
    fn has_rules(&self) -> bool {
        self.has_inherited_rules || !self.compilation.is_empty()
    }

    /// The CIDRs and the addresses of all nodes, including this one.
    fn topology(&self) -> Topology {
        let directory = self.directory.read();
        let membership = self.membership.borrow();
        // The directory has the stored nodes before membership reports any. If both know a node,
        // membership wins.
        let mut node_cidrs = BTreeMap::new();
        for (node, entry) in directory.index.entries() {
            node_cidrs.insert(node.to_owned(), entry.cidrs.clone());
        }
        for node in &membership.nodes {
            node_cidrs.insert(node.name.clone(), node.pod_cidrs.clone());
        }
        let mut hosts = Vec::new();
        for cidr in node_cidrs.values().flatten() {
            hosts.extend(overlay_addresses(*cidr));
        }
        for node in &membership.nodes {
            hosts.extend(node.endpoints.iter().copied());
        }
        Topology {
            cluster_cidrs: self.config.cluster_cidrs.clone(),
            hosts,
            node_cidrs,
        }
    }

    /// The inputs to this node's fixed rules. The pod CIDRs are empty until the topology includes
    /// this node.
    fn fixed_rule_inputs(&self, topology: &Topology) -> FixedRuleInputs {
        let own_cidrs = topology.node_cidrs.get(&self.config.node_name);
        FixedRuleInputs {
            cluster_cidrs: self.config.cluster_cidrs.clone(),
            pod_cidrs: own_cidrs.cloned().unwrap_or_default(),
            endpoints: self.endpoints.borrow().clone(),
            names_port: self.config.names_port,
        }
    }

    /// Replies to a request. `round` is the result of the round that ran after it arrived.
    fn answer(&self, request: NetworkRequest, round: &Result<(), Problem>) {
        // A send fails only if the client has gone away.
        match request {
            NetworkRequest::Admit { admission, reply } => {
                let verdict = match round {
                    Ok(()) => self.check_admission(&admission),
                    Err(problem) => Err(Refusal::NoRules(problem.clone())),
                };
                let _ = reply.send(verdict);
            }
            NetworkRequest::Explain {
                source,
                destination,
                port,
                reply,
            } => {
                let isolation = &self.compilation.isolation;
                let mut reason = isolation.port_refusal(source, destination, port);
                // Even if this node's rules don't object to the port, the port list on the
                // destination's node may refuse it.
                if reason.is_none()
                    && self.directory.read().allows_port(source, destination, port) == Some(false)
                {
                    reason = Some(PORT_NOT_ALLOWED);
                }
                let _ = reply.send(reason);
            }
        }
    }

    fn check_admission(&self, admission: &Admission) -> Result<(), Refusal> {
        // Without the source check, a container could use the address of a resident of another
        // network.
        if !self.config.source_check && !admission.networks.are_default() {
            return Err(Refusal::Unavailable);
        }
        limits::check(admission, self.ledger.residents(), &self.directory.read())
    }

    /// Why this node is not ready, if `round` or the settings prevent it.
    fn problem(&self, round: &Result<(), Problem>) -> Option<Problem> {
        if let Err(problem) = round {
            // As long as no rule depends on the leases, an unreadable lease directory only causes a
            // warning from `names`.
            return self.has_rules().then(|| problem.clone());
        }
        if self.config.names || self.ledger.residents().is_empty() {
            return None;
        }
        let cause = r#""names" is false, but containers have other networks than "heddle""#;
        let remedy = "set it to true, or remove these containers";
        Some(Problem::new("networks", cause).with_remedy(remedy))
    }
}
