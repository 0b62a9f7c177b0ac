//! `gossip` membership: drives the [`gossip`] crate's state machine with a UDP socket, the clocks
//! and a state file.
//!
//! Each datagram, timer, command and change of this node becomes an [`Input`] of the state machine.
//! Its [`Output`]s are states to store and datagrams to send; `state_file` holds back a datagram
//! until the state on which it depends is on disk. After each step, `report` translates the
//! machine's state into the [`Membership`].
//!
//! Events that have no input of their own are passed as `Input::Tick`, so that the loop still
//! publishes their effect.
//!
//! # Terms
//! - The *claim* names this node's slot. The electors reconfirm it periodically unless it is
//!   *kept*, meaning that a majority has promised that it never expires.
//! - Elector lists are numbered, and list 0 is the configured one. A list is *automatic* if the
//!   nodes choose the electors themselves, and *forced* if it replaces the electors without their
//!   consent. During a *handover*, new electors copy the previous list's grants.
//! - A *seat* is an address in an elector list. An elector keeps its seat when its address changes.
//! - A *newcomer* is a host that presents a token to the token issuer.
//! - The *arrival* records how an installation entered its cluster: through its configuration, with
//!   a token, or after losing its state.

pub(super) mod api;
mod applied;
mod dns_names;
mod edited_ranges;
mod evidence;
mod installation;
mod nat;
pub mod newcomers;
mod report;
mod requests;
mod state_file;
mod warnings;
mod without_uplink;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use base::Protocol;
use gossip::{
    Counters, Gossip, Input, Key, Keyring, Lane, NodeId, Output, PersistentState, Reach, Settings,
    Time,
};
use ipnetwork::IpNetwork;
use node_api::config::{Config, PublicAddress};
use node_api::names::vtep_mac;
use node_api::state_files::GOSSIP;
use node_api::tunnels::EncryptionMode;
use node_api::{Problem, TunnelKeys};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};

use self::api::GossipRequest;
pub(crate) use self::api::retire;
pub use self::dns_names::resolve_reach;
use self::dns_names::{RESOLVE_INTERVAL, electors_at_start, reach_at_start};
pub use self::installation::{
    InstallationState, begin_installation, end_installation, installation_state,
};
use self::state_file::{GossipFile, OutgoingDatagram, RETRY_INTERVAL};
use super::reachability::AnsweringPeers;
use super::source::{
    AddressTest, AppliedGossip, Command, Membership, OwnNode, SourceInputs, publish_problem,
    wait_for_endpoint,
};
use crate::core::{ExitGuard, publish};
use crate::system::clocks::{boot_time, wall_time};
use crate::system::port_holder::bind_error;
use crate::system::random::random;

/// Larger than any UDP datagram.
const BUFFER_SIZE: usize = 64 * 1024;
/// Maximum number of datagrams that are processed before the state is written and answers are sent.
const MAX_BATCH: usize = 64;
/// Minimum interval between log messages about rejected datagrams.
const REJECTED_LOG_INTERVAL: Duration = Duration::from_secs(60);
const MAX_QUEUED_REQUESTS: usize = 8;

/// The gossip keys that the daemon is using, or would use if started. The first one encrypts.
pub fn applied_keys(config: &Config) -> Result<Vec<Key>, Problem> {
    let state = state_file::load(&GOSSIP.path(&config.state_dir))?;
    let rotation = state.and_then(|state| state.rotation);
    let keyring = Keyring::new(&configured_keys(config), rotation);
    Ok(keyring.keys().to_vec())
}

/// Whether a node keeps its CIDRs no matter how long it is silent. Otherwise, the CIDRs expire
/// after `quarantine_seconds`. Many configuration files spell out the default value of that
/// setting, so only a non-default value enables expiry.
fn keeps_slots(config: &Config) -> bool {
    Duration::from_secs(config.quarantine_seconds) == Settings::QUARANTINE
}

fn configured_keys(config: &Config) -> Vec<Key> {
    let secrets = config.keys.iter().map(|key| key.reveal().as_bytes());
    secrets.map(Key::from_secret).collect()
}

/// Runs the source: waits for the stored state, an underlay address and the electors' addresses,
/// and then gossips until the daemon exits.
pub(super) async fn run(inputs: SourceInputs) -> Result<(), Problem> {
    let SourceInputs {
        config,
        state: daemon,
        mut endpoints,
        is_trusting,
        tunnel_keys,
        reachable,
        commands,
        gossip_counters,
        out,
        ..
    } = inputs;
    let path = GOSSIP.path(&config.state_dir);
    let state = match wait_for_state(&path, &out).await {
        None => installation::replace_missing_state(&config)?,
        stored => stored,
    };
    let stored_peers = state.iter().flat_map(|state| &state.known);
    let stored_peers = stored_peers.filter(|peer| !peer.forgotten);
    let absent = report::absent_nodes(stored_peers.map(|peer| (&peer.node, peer.slot)), &config);
    out.send_modify(|membership| membership.absent_nodes = absent);
    let own_endpoints = tokio::select! {
        endpoints = wait_for_endpoint(&mut endpoints) => endpoints,
        never = without_uplink::use_kept_cidrs(&config, state.as_ref(), &out) => match never {},
    };
    let socket = bind(config.gossip_port).await?;
    // Include the keys in the very first record: peers delete their routes to a node whose record
    // lacks keys or pod CIDRs.
    let mut settings = loop {
        let keys = *tunnel_keys.borrow();
        match settings(&config, state.as_ref(), own_endpoints.clone(), keys).await {
            Ok(settings) => break settings,
            // The name server may become reachable. Until then the data path stays unchanged.
            Err(problem) => {
                publish_problem(&out, problem);
                tokio::time::sleep(RESOLVE_INTERVAL).await;
            }
        }
    };
    settings.is_trusting = *is_trusting.borrow();
    if let Some(claim) = state.as_ref().and_then(|state| state.claim) {
        settings.pod_cidrs = config.cidrs_of_slot(claim.slot);
    }
    let published_cidrs = settings.pod_cidrs.clone();
    let started = boot_time();
    let state_file = GossipFile::new(path, state.as_ref());
    let (electors_out, electors) = watch::channel(settings.electors.clone());
    let (reach_out, reach) = watch::channel(settings.reach);
    let refresh = dns_names::refresh(config.clone(), electors_out, reach_out);
    let (gossip, outputs) = Gossip::new(settings, state, time_since(started));
    let own = daemon.shared::<OwnNode>();
    own.key.send_replace(Some(gossip.private_key().clone()));
    let mut driver = GossipDriver {
        gossip,
        state_file,
        socket,
        started,
        gossip_counters,
        out,
        applied: daemon.output(),
        lanes: own.lanes.subscribe(),
        config,
        mode: daemon.encryption(),
        rejections_logged_at: Instant::now(),
        rejections_logged: 0,
        reachability: AnsweringPeers::default(),
        test_serial: 0,
    };
    let events = GossipEvents {
        endpoints,
        is_trusting,
        tunnel_keys,
        electors,
        reach,
        reachable,
        confirmed: own.confirmed.subscribe(),
        address_test: own.address_test.subscribe(),
        commands,
        requests: daemon.open_queue(MAX_QUEUED_REQUESTS),
        exit: daemon.exit_guard(),
    };
    driver.carry_out(outputs).await;
    // The first state written contains this session's number.
    driver.finish_writes().await;
    // Once the gossip state is on disk, a key left by another membership source is obsolete.
    if driver.state_file.problem().is_none() {
        installation::forget_other_source(&driver.config);
    }
    driver.publish();
    tokio::select! {
        () = driver.serve(events, published_cidrs) => {}
        () = refresh => {}
    }
    Ok(())
}

/// Binds a socket for both address families, or for IPv4 only on a host without IPv6.
async fn bind(port: u16) -> Result<UdpSocket, Problem> {
    let bound = match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(error) if error.raw_os_error() == Some(nix::libc::EAFNOSUPPORT) => {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        bound => bound,
    };
    bound.map_err(|error| {
        Problem::new("\"gossip_port\"", bind_error(Protocol::Udp, port, &error))
            .with_remedy("stop that process, or set another port on all nodes")
    })
}

/// Builds the state machine's settings. The caller fills in `pod_cidrs` and `is_trusting`. Fails if
/// a configured hostname does not resolve.
async fn settings(
    config: &Config,
    state: Option<&PersistentState>,
    endpoints: Vec<IpAddr>,
    tunnel_keys: Option<TunnelKeys>,
) -> Result<Settings, Problem> {
    // Don't resolve configured electors that a command has replaced: their names may no longer
    // exist.
    let electors = if state.is_none_or(|state| state.election.depends_on(&config.electors)) {
        electors_at_start(config, state).await?
    } else {
        Vec::new()
    };
    Ok(Settings {
        name: config.node_name.clone(),
        listen_port: config.gossip_port,
        endpoints,
        is_trusting: false,
        reach: reach_at_start(config, state).await?,
        discovers_address: config.public_address == Some(PublicAddress::Auto),
        has_automatic_electors: config.automatic_electors,
        grace: Duration::from_secs(config.grace_seconds),
        vtep_mac: vtep_mac(&config.node_name),
        pod_cidrs: Vec::new(),
        tunnel_keys,
        electors,
        written_electors: config.electors.clone(),
        cluster: config.cluster_identity(),
        keys: configured_keys(config),
        slots: config.slots(),
        quarantine: Duration::from_secs(config.quarantine_seconds),
        keeps_slots: keeps_slots(config),
        seed: random()?,
    })
}

/// Reads the state of the previous process. Waits while the file is damaged or inaccessible:
/// without it, this node does not know what it has claimed and granted.
async fn wait_for_state(
    path: &std::path::Path,
    out: &watch::Sender<Membership>,
) -> Option<PersistentState> {
    let mut logged = None;
    loop {
        match state_file::load(path) {
            Ok(state) => return state,
            Err(problem) => {
                if logged.as_ref() != Some(&problem) {
                    tracing::error!("{problem}");
                    logged = Some(problem.clone());
                }
                publish_problem(out, problem);
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The state machine and the I/O resources that act on its outputs.
struct GossipDriver {
    gossip: Gossip,
    state_file: GossipFile,
    socket: UdpSocket,
    /// [`boot_time`] at the start of the state machine.
    started: Duration,
    gossip_counters: watch::Sender<Counters>,
    out: watch::Sender<Membership>,
    applied: watch::Sender<AppliedGossip>,
    lanes: watch::Receiver<BTreeMap<NodeId, Lane>>,
    config: Config,
    mode: EncryptionMode,
    rejections_logged_at: Instant,
    /// The count of rejected datagrams as of `rejections_logged_at`.
    rejections_logged: u64,
    reachability: AnsweringPeers,
    /// The serial of the [`AddressTest`] that the state machine is running.
    test_serial: u64,
}

/// Sources of events, except the socket and the timer.
struct GossipEvents {
    endpoints: watch::Receiver<Vec<IpAddr>>,
    is_trusting: watch::Receiver<bool>,
    tunnel_keys: watch::Receiver<Option<TunnelKeys>>,
    electors: watch::Receiver<Vec<SocketAddr>>,
    reach: watch::Receiver<Reach>,
    reachable: watch::Receiver<BTreeSet<String>>,
    confirmed: watch::Receiver<BTreeSet<String>>,
    address_test: watch::Receiver<AddressTest>,
    commands: mpsc::Receiver<Command>,
    requests: mpsc::Receiver<GossipRequest>,
    exit: ExitGuard,
}

impl GossipDriver {
    /// The main loop: passes each event to the state machine, carries out its outputs, and
    /// publishes the result. Returns when the daemon exits, once the state is on disk.
    /// `published_cidrs` are the CIDRs currently in this node's record.
    async fn serve(&mut self, mut events: GossipEvents, mut published_cidrs: Vec<IpNetwork>) {
        let mut buffer = vec![0; BUFFER_SIZE];
        // Gossip slows down while probes confirm all running peers. On a node without peers that
        // set never changes, so pass the empty set in once.
        events.confirmed.mark_changed();
        events.address_test.mark_changed();
        loop {
            let due = self.gossip.next_tick().saturating_sub(self.now().monotonic);
            let input = tokio::select! {
                received = self.socket.recv_from(&mut buffer) => match received {
                    Ok((length, from)) => datagram(from, &buffer[..length]),
                    // An ICMP error for an earlier datagram. Failure detection handles unreachable
                    // peers.
                    Err(_) => continue,
                },
                () = tokio::time::sleep(due) => Input::Tick,
                Ok(()) = events.endpoints.changed() => {
                    let endpoints = events.endpoints.borrow_and_update().clone();
                    // Keep the previous addresses published while the node has none. The loss may
                    // be brief.
                    if endpoints.is_empty() {
                        continue;
                    }
                    let is_trusting = *events.is_trusting.borrow_and_update();
                    Input::SetEndpoints { endpoints, is_trusting }
                }
                Ok(()) = events.is_trusting.changed() => {
                    events.endpoints.mark_changed();
                    continue;
                }
                Ok(()) = events.tunnel_keys.changed() => {
                    Input::SetTunnelKeys(*events.tunnel_keys.borrow_and_update())
                }
                Ok(()) = events.electors.changed() => {
                    Input::SetElectors(events.electors.borrow_and_update().clone())
                }
                Ok(()) = events.reach.changed() => {
                    events.reach.borrow_and_update().public().map_or(Input::Tick, Input::SetPublicAddress)
                }
                Ok(()) = events.confirmed.changed() => {
                    Input::SetConfirmed(events.confirmed.borrow_and_update().clone())
                }
                Ok(()) = events.address_test.changed() => {
                    let test = events.address_test.borrow_and_update().clone();
                    self.test_serial = test.serial;
                    Input::TestAddresses(test.addresses)
                }
                Ok(()) = events.reachable.changed() => {
                    let reachable = events.reachable.borrow_and_update().clone();
                    self.reachability.update(reachable, self.now().monotonic);
                    Input::Tick
                }
                Some(Command::Forget(name)) = events.commands.recv() => Input::Forget(name),
                Some(request) = events.requests.recv() => {
                    let obstacle = self.state_file.problem();
                    let change = requests::input(request, &self.gossip, obstacle, self.now());
                    // Without a change, the state machine only learns the time.
                    change.unwrap_or(Input::Tick)
                }
                datagrams = self.state_file.written() => {
                    self.send(datagrams).await;
                    Input::Tick
                }
                _ = events.exit.requested() => break,
            };
            let mut outputs = self.gossip.handle(input, self.now());
            // Process the datagrams that are already queued, so that a single write to disk covers
            // all of them.
            self.handle_queued_datagrams(&mut buffer, &mut outputs);
            // The state machine only knows the slot, so give it the CIDRs for this node's record.
            let cidrs = report::own_cidrs(&self.gossip, &self.config);
            if cidrs != published_cidrs {
                published_cidrs.clone_from(&cidrs);
                outputs.extend(self.gossip.handle(Input::SetPodCidrs(cidrs), self.now()));
            }
            self.carry_out(outputs).await;
            // Publish even without `Output::Changed`, because a claim can expire.
            self.publish();
            self.publish_counters();
        }
        let outputs = self.gossip.handle(Input::Flush, self.now());
        self.carry_out(outputs).await;
        self.finish_writes().await;
    }

    /// Feeds datagrams already queued on the socket to the state machine until the batch is full,
    /// and appends the results to `outputs`.
    fn handle_queued_datagrams(&mut self, buffer: &mut [u8], outputs: &mut Vec<Output>) {
        for _ in 1..MAX_BATCH {
            // The queue is empty, or there is an ICMP error for an earlier datagram, which failure
            // detection handles.
            let Ok((length, from)) = self.socket.try_recv_from(buffer) else {
                break;
            };
            let input = datagram(from, &buffer[..length]);
            outputs.extend(self.gossip.handle(input, self.now()));
        }
    }

    /// Starts writing the latest state, and sends the datagrams that need not wait for that write.
    async fn carry_out(&mut self, outputs: Vec<Output>) {
        let mut datagrams = Vec::new();
        for output in outputs {
            match output {
                Output::Store(state) => self.state_file.set(state),
                Output::Send {
                    to,
                    bytes,
                    requires_store,
                    ..
                } => {
                    if let Some(datagram) =
                        self.state_file.pass_or_hold((to, bytes), requires_store)
                    {
                        datagrams.push(datagram);
                    }
                }
                Output::Changed => {}
            }
        }
        self.state_file.begin_write();
        // Neither peers nor the other features learn of a new claim before it is on disk.
        if self.state_file.has_claim_changed() {
            self.finish_writes().await;
        }
        self.send(datagrams).await;
    }

    /// Waits until the state is on disk, or cannot be written.
    async fn finish_writes(&mut self) {
        while self.state_file.is_writing() {
            let datagrams = self.state_file.written().await;
            self.send(datagrams).await;
            // A newer state may have been set during the write. Don't retry after a failure, so
            // that the loop ends.
            if self.state_file.problem().is_none() {
                self.state_file.begin_write();
            }
        }
    }

    /// Sends datagrams, through a relay where necessary. Drops any that have no path.
    async fn send(&self, datagrams: Vec<OutgoingDatagram>) {
        let has_relays = self.mode.relayed_port(&self.config).is_some();
        for (to, bytes) in datagrams {
            let Some(to) = nat::destination(to, &self.gossip, has_relays, &self.lanes.borrow())
            else {
                continue;
            };
            nat::send(&self.socket, &self.gossip, self.socket_address(to), &bytes).await;
        }
    }

    fn now(&self) -> Time {
        time_since(self.started)
    }

    /// The address in the form that the socket requires: IPv4-mapped for an IPv6 socket.
    fn socket_address(&self, address: SocketAddr) -> SocketAddr {
        // `local_addr` does not fail for a bound socket.
        let is_ipv6 = self.socket.local_addr().is_ok_and(|own| own.is_ipv6());
        match address.ip() {
            IpAddr::V4(v4) if is_ipv6 => {
                SocketAddr::new(v4.to_ipv6_mapped().into(), address.port())
            }
            _ => address,
        }
    }

    /// Publishes the membership, and the current electors and keys, which the token issuer passes
    /// to new nodes.
    fn publish(&self) {
        let mut membership = report::membership(
            &self.gossip,
            &self.state_file,
            &self.config,
            self.mode,
            &self.reachability,
            self.now(),
        );
        let addresses = self.gossip.answered_addresses();
        if !addresses.is_empty() {
            membership.answered = AddressTest {
                serial: self.test_serial,
                addresses: addresses.clone(),
            };
        }
        let applied = applied::of(&self.gossip, &self.config, self.now());
        publish(&self.applied, applied);
        publish(&self.out, membership);
    }

    /// Publishes the counters, and logs new rejections at most once in [`REJECTED_LOG_INTERVAL`].
    fn publish_counters(&mut self) {
        let counters = self.gossip.counters();
        self.gossip_counters.send_replace(counters);
        if counters.rejected() > self.rejections_logged
            && self.rejections_logged_at.elapsed() > REJECTED_LOG_INTERVAL
        {
            tracing::warn!(
                wrong_key = counters.wrong_key,
                replay = counters.replay,
                version = counters.version,
                malformed = counters.malformed,
                duplicate_name = counters.duplicate_name,
                wrong_sender = counters.wrong_sender,
                "rejected gossip datagrams from other hosts"
            );
            self.rejections_logged_at = Instant::now();
            self.rejections_logged = counters.rejected();
        }
    }
}

fn datagram(from: SocketAddr, bytes: &[u8]) -> Input {
    Input::Datagram {
        // An IPv6 socket reports IPv4 senders as IPv4-mapped addresses.
        from: SocketAddr::new(from.ip().to_canonical(), from.port()),
        bytes: bytes.to_vec(),
    }
}

fn time_since(started: Duration) -> Time {
    Time {
        monotonic: boot_time().saturating_sub(started),
        wall: wall_time(),
    }
}
