//! The fast path: eBPF programs that forward the pods' packets past the bridge, netfilter and
//! routing. `bpf/fast_path.c` describes the programs. Once the daemon exits, all packets take the
//! slow path.
//!
//! # Open pairs
//!
//! On plain hosts, two containers that may reach each other on every port are an *open pair*. The
//! programs forward their packets without any state for connections, while they have the daemon's
//! *lease*. The daemon grants it if nothing on the host can treat one such packet differently from
//! another. The lease also lets the frames of other connections skip the bridge, on Kubernetes too.
//!
//! # The life of any other connection
//!
//! 1. It starts on the slow path. The programs count its packets, and report it when it is busy.
//! 2. The daemon looks for an *obstacle*: a rule or setting of the host that must see each packet.
//! 3. If there is none, the daemon *offloads* the connection: it adds an entry for each direction
//!    to the *flow table*, which is the eBPF map `ways`.
//! 4. In that entry, the programs cache the path of one packet: output link, Ethernet header, mark
//!    and priority. Later packets follow that path until it expires, after a second at most.
//! 5. Every second, the daemon reads the counters and updates the conntrack entry, which never saw
//!    these packets. A connection that is idle, is closing or has an obstacle returns to the slow
//!    path.
//!
//! Independently, a busy node can enable the *shortcut*: the programs then add and remove the VXLAN
//! headers for all connections, so that packets skip the VXLAN devices.
//!
//! # Encryption
//!
//! A cached path can start or end at a WireGuard device, which encrypts and authenticates its
//! packets as usual. With `encryption = "required"`, two checks keep unencrypted paths out of the
//! cache. First, a path is learned only from a packet that has passed the *barriers*, the routes
//! and rules that drop unencrypted packets. Second, the programs never cache an unencrypted link
//! for an address in the cluster CIDRs. With `"auto"`, the overlay clears the cache whenever a peer
//! starts to need encryption, and revokes the lease. An open pair's packets must arrive and leave on
//! the link of the overlay's route. With encryption, the shortcut is off.
//!
//! # Layout
//!
//! - `programs`: loads the programs; `links`: the thread that attaches them; `uplink`: finds the uplink
//! - `leftovers`: removes what a killed daemon of release 0.7.0 has left
//! - `lease`: the thread that grants the lease; `members`: the open pairs
//! - `maps`, `member_maps`, `shortcut_maps`, `followed_ports`, `layout`: the data that the daemon
//!   shares with the programs
//! - `shared`: lets other features clear the flow table's paths
//! - `connections`: the thread for steps 2, 3 and 5; `kernel`: its access to the real kernel
//! - `obstacles`, `shortcut`: find the `obstacle` to an offload, and to the shortcut
//! - `queues`, `padding`, `dns_clients`: inputs to those checks; `throttle`: limits their CPU time
//! - `activity`: whether a connection is busy or idle
//! - `correction`: the changes to conntrack entries

mod activity;
mod connections;
mod correction;
mod dns_clients;
mod followed_ports;
mod kernel;
mod layout;
mod lease;
mod leftovers;
mod links;
mod maps;
mod member_maps;
mod members;
mod obstacle;
mod obstacles;
mod padding;
mod programs;
mod queues;
mod shared;
mod shortcut;
mod shortcut_maps;
mod throttle;
mod uplink;

use std::net::IpAddr;
use std::time::Duration;

use axum::extract::{self, Path};
use axum::routing::get;
use axum::{Json, Router};
use base::spawn_thread;
use netlink::nft::Table;
use node_api::Problem;
use node_api::config::{Config, FastPath};
use node_api::socket::networks::OPEN_PAIR_PATH;
use node_api::status::{FastPathState, Status};
use node_host::tables::{GWBRIDGE_TABLE, OPEN_PAIRS_TABLE};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use self::connections::Connections;
pub use self::dns_clients::DnsClients;
use self::kernel::FastPathKernel;
use self::lease::{LeaseInputs, Leases};
use self::links::Links;
pub use self::members::SharedMembers;
use self::obstacles::ObstacleFinder;
use self::programs::{Maps, Programs};
pub use self::shared::SharedFlowTable;
use self::shortcut_maps::PeerCache;
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};
use crate::nft::delete_table;
use crate::overlay::{OverlayReport, RouteCache};
use crate::system::waker::Waker;

produces!(FastPathFeature: Availability, DnsClients, SharedFlowTable, SharedMembers, Option<FastPathState>);

/// Publishes [`Availability`], [`SharedFlowTable`] and [`SharedMembers`] for other features.
#[derive(Debug)]
pub struct FastPathFeature;

impl Feature for FastPathFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        let state = context.state.clone();
        if let Err(problem) = leftovers::remove(&config) {
            warn!(%problem, "cannot remove the previous daemon's programs");
        }
        if config.fast_path == FastPath::Off {
            state.output().send_replace(Availability::Off);
            context.spawn(async {
                // The last connections of open pairs may still be opening or closing.
                sleep(Duration::from_secs(60)).await;
                if let Err(error) = delete_table(OPEN_PAIRS_TABLE) {
                    warn!(%error, "cannot delete the nftables table for open pairs");
                }
                Ok(())
            });
            return Ok(());
        }
        context.spawn(async move {
            // The verifier needs more CPU time than all the rest of startup, so let the overlay go
            // first.
            let mut report = state.watch::<OverlayReport>();
            // `state` keeps the sender alive, so the wait cannot fail.
            let _ = report.wait_for(|report| report.passes > 0).await;
            let output = state.output();
            let started = spawn_blocking(move || start(&config, &state)).await;
            let availability = started.map_err(|panic| Problem::new("fast path", panic))??;
            output.send_replace(availability);
            Ok(())
        });
        Ok(())
    }

    fn status(&self, state: &State, status: &mut Status) {
        status.fast_path = state.watch::<Option<FastPathState>>().borrow().clone();
    }

    fn metrics(&self, _: &State, status: &Status, metrics: &mut Metrics) {
        if let Some(state) = &status.fast_path {
            let help = "Number of pods that use the fast path, if it is enabled";
            metrics.gauge("fast_path_links", help, state.links);
            let help = "Number of connections that use the fast path";
            metrics.gauge("fast_path_connections", help, state.connections);
            let help = "Packets that the fast path has forwarded";
            metrics.counter("fast_path_packets", help, state.packets);
            let help = "Whether the fast path forwards open pairs";
            metrics.gauge("fast_path_open_pairs", help, usize::from(state.open_pairs));
            let help = "Packets of open pairs that the fast path has forwarded";
            metrics.counter("fast_path_open_packets", help, state.open_packets);
        }
    }

    fn tables(&self) -> &'static [Table] {
        &[OPEN_PAIRS_TABLE, GWBRIDGE_TABLE]
    }

    fn routes(&self) -> Router<State> {
        let path = format!("{OPEN_PAIR_PATH}/{{source}}/{{destination}}/{{protocol}}/{{port}}");
        Router::new().route(&path, get(is_open_pair))
    }

    fn cleanup(&self, config: &Config, cleanup: &mut Cleanup) {
        cleanup.record("the fast path's programs", leftovers::remove(config));
        let name = format!("nftables table inet {}", OPEN_PAIRS_TABLE.name);
        cleanup.record(name, delete_table(OPEN_PAIRS_TABLE));
    }
}

/// Answers whether packets to a port take the path of open pairs.
async fn is_open_pair(
    extract::State(state): extract::State<State>,
    Path((source, destination, protocol, port)): Path<(IpAddr, IpAddr, u8, u16)>,
) -> Json<bool> {
    let members = state.shared::<SharedMembers>();
    let members = members.lock();
    let is_open = members.has_open_pairs() && members.is_open([source, destination]);
    Json(is_open && !members.is_published(destination, (protocol, port)))
}

/// Whether the links of new pods have to be prepared for the fast path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Availability {
    /// The programs are being loaded.
    #[default]
    Unknown,
    /// The programs are loaded.
    On,
    /// The configuration or the kernel does not allow the programs.
    Off,
}

/// Loads the programs and starts the threads. A kernel that rejects the programs is no error: the
/// status gives the reason.
fn start(config: &Config, state: &State) -> Result<Availability, Problem> {
    let flow_table = state.shared::<SharedFlowTable>();
    match Programs::load(config, state.encryption(), &flow_table) {
        Ok((programs, maps)) => {
            start_threads(config, state, programs, maps).map_err(start_problem)?;
            Ok(Availability::On)
        }
        Err(problem) => {
            match config.fast_path {
                FastPath::Auto => info!(problem = problem.cause, "the fast path is not available"),
                _ => warn!(problem = problem.cause, "the fast path is not available"),
            }
            let publisher = Publisher(state.output());
            publisher.update(|state| state.problem = Some(problem.cause));
            Ok(Availability::Off)
        }
    }
}

/// Starts the threads that attach the programs, grant the lease, and offload connections.
fn start_threads(
    config: &Config,
    state: &State,
    programs: Programs,
    maps: Maps,
) -> Result<(), Box<dyn std::error::Error>> {
    let flow_table = state.shared::<SharedFlowTable>();
    let lease = LeaseInputs::new(Waker::new()?);
    let members = state.shared::<SharedMembers>();
    members.lock().load(maps.members, lease.waker.clone());
    clear_caches_with_routes(state, maps.peers);

    let publisher = Publisher(state.output());
    publisher.0.send_replace(Some(FastPathState::default()));
    let links = Links::new(
        config,
        state.encryption(),
        state.watch(),
        programs,
        lease.clone(),
        publisher.clone(),
    )?;

    let obstacles = || {
        let own_tables = state.tables().map(|table| table.name).collect();
        ObstacleFinder::new(config, state.encryption(), own_tables, state.shared())
    };
    let leases = Leases::new(
        config,
        lease.clone(),
        members,
        obstacles()?,
        &state.shared(),
        publisher.clone(),
    )?;
    let kernel = FastPathKernel::new(
        config,
        obstacles()?,
        maps.reports,
        maps.shortcut,
        lease,
        flow_table,
    )?;
    let connections = Connections::new(kernel, config.cluster_cidrs.clone(), publisher);

    spawn_thread("fast-path", move || links.run())?;
    spawn_thread("fast-path-lease", move || leases.run())?;
    spawn_thread("fast-path-conns", move || connections.run())?;
    Ok(())
}

/// Registers a callback that revokes the lease, and clears the programs' cached paths and VXLAN
/// headers. The overlay runs the callback after deleting a route, and before deleting a peer's FDB
/// entry, since the caches may point to that peer. If the node has WireGuard tunnels, the overlay
/// also runs the callback after changing a route or its guard rules.
fn clear_caches_with_routes(state: &State, peers: PeerCache) {
    let flow_table = state.shared::<SharedFlowTable>();
    let members = state.shared::<SharedMembers>();
    let peers = Mutex::new(peers);
    state.shared::<RouteCache>().register(move || {
        members.lock().revoke();
        flow_table.clear();
        peers.lock().clear();
    });
}

fn start_problem(cause: impl std::fmt::Display) -> Problem {
    Problem::new("fast path", format!("cannot start: {cause}"))
        .with_remedy("set \"fast_path\" to false")
}

/// The fast path's part of the status. Each thread updates its own fields.
#[derive(Clone, Debug)]
struct Publisher(watch::Sender<Option<FastPathState>>);

impl Publisher {
    /// Applies `change`, and notifies readers only if the state actually changed.
    fn update(&self, change: impl FnOnce(&mut FastPathState)) {
        self.0.send_if_modified(|state| {
            let before = state.clone();
            change(state.get_or_insert_default());
            *state != before
        });
    }
}
