//! Connects [`Paths`] to the channel, the other features and the state file.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use gossip::{Lane, NodeId, transit};
use netlink::{Handle, wireguard};
use node_api::channel::Kind;
use node_api::channel::probe::headers;
use node_api::config::Config;
use node_api::names::TUNNEL;
use node_api::state_files::PATHS;
use tokio::task::spawn_blocking;
use tracing::debug;

use super::message::{LENGTH, LaneMessage};
use super::pair::ProbeSize;
use super::paths::{LaneProbe, PathChoices, Paths};
use super::status::RelayCauses;
use crate::core::cache::Cache;
use crate::core::{State, publish};
use crate::membership::{Membership, OwnNode};
use crate::overlay::OverlayReport;
use crate::overlay::detours::Detours;
use crate::overlay::underlay::MIN_IPV6_MTU;
use crate::peers::{Channel, Datagram};
use crate::reachability::TroubledPeers;

/// Sized for the replies to all rounds, which arrive together.
const MAX_QUEUED_DATAGRAMS: usize = 256;

pub(super) struct EventLoop {
    config: Config,
    state: State,
    channel: Channel,
    paths: Paths,
    file: Cache<PathChoices>,
    /// The content of `file`.
    stored: PathChoices,
    /// See [`OwnNode::confirmed`].
    confirmed: BTreeSet<String>,
    /// The length of a large probe in bytes.
    large_length: usize,
    /// The source addresses of the peers' WireGuard packets, cached for the current second.
    sources: Option<BTreeMap<NodeId, SocketAddr>>,
}

impl EventLoop {
    /// Publishes the stored paths, so that the first pass of the overlay keeps them.
    pub fn new(config: Config, state: State) -> Self {
        let file = Cache::new(
            &state,
            PATHS.path(&config.state_dir),
            "a restart may interrupt relayed traffic",
        );
        let stored: PathChoices = file.load().unwrap_or_default();
        let paths = Paths::new(&config, stored.clone());
        let mut event_loop = Self {
            channel: state.shared(),
            config,
            state,
            paths,
            file,
            stored,
            confirmed: BTreeSet::new(),
            large_length: LENGTH,
            sources: None,
        };
        event_loop.publish();
        event_loop
    }

    /// Handles datagrams, the one-second tick, node changes and new overlay probe results.
    pub async fn run(mut self) -> Infallible {
        let mut datagrams = self
            .channel
            .register(&[Kind::LaneProbe, Kind::LaneReply], MAX_QUEUED_DATAGRAMS);
        let mut membership = self.state.watch::<Membership>();
        let mut troubled = self.state.watch::<TroubledPeers>();
        let mut confirmed = self.state.shared::<OwnNode>().confirmed.subscribe();
        let mut overlay = self.state.watch::<OverlayReport>();
        let mut programmed = None;
        overlay.mark_changed();
        let mut seconds = ticks::every(Duration::from_secs(1));
        loop {
            tokio::select! {
                Some(datagram) = datagrams.recv() => {
                    self.receive(datagram).await;
                    continue;
                }
                _ = seconds.tick(), if programmed.is_some() => {
                    self.tick().await;
                    continue;
                }
                Ok(()) = confirmed.changed() => {
                    let names = confirmed.borrow_and_update().clone();
                    self.set_confirmed(names).await;
                    continue;
                }
                Ok(()) = overlay.changed() => {
                    let current = ProgrammedPeers::of(&overlay.borrow_and_update());
                    if current == programmed {
                        continue;
                    }
                    programmed = current;
                }
                Ok(()) = membership.changed() => {}
                Ok(()) = troubled.changed() => {}
            }
            let transit = membership.borrow_and_update().transit.clone();
            // Wait for the overlay, which knows the tunnels that already work.
            if let Some((transit, programmed)) = transit.zip(programmed.as_ref()) {
                self.paths
                    .adopt_tunnels(&transit, &programmed.lan_endpoints);
                let troubled = troubled.borrow_and_update().0.clone();
                self.paths.set_nodes(&transit, &troubled);
                let plain = programmed.plain.iter().map(|name| &**name);
                self.paths
                    .reset_pairs(plain.filter(|name| !troubled.contains(*name)));
                self.publish();
            }
        }
    }

    /// Ends the rounds of the last second, sends the next probes, and publishes the choices. Does
    /// nothing without an uplink.
    async fn tick(&mut self) {
        self.sources = None;
        let report = self.state.watch::<OverlayReport>();
        let mtu = match &report.borrow().underlay {
            Some(underlay) => {
                self.paths.local.clone_from(&underlay.endpoints);
                underlay.tunnel_mtu()
            }
            None => return,
        };
        // A large probe has the minimum MTU of IPv6, or fills the tunnel if that is smaller.
        let large = mtu.min(MIN_IPV6_MTU);
        self.large_length = large.saturating_sub(headers(transit::PREFIX.ip())) as usize;
        let probes = self.paths.tick();
        self.send_probes(probes).await;
        self.publish();
    }

    /// Replaces the set of peers that the overlay's probes confirm, and immediately probes any that
    /// dropped out of it.
    async fn set_confirmed(&mut self, confirmed: BTreeSet<String>) {
        let doubted = self.confirmed.difference(&confirmed);
        let doubted = doubted
            .filter_map(|name| Some(self.paths.transit.peers.get(name)?.id))
            .collect();
        self.confirmed = confirmed;
        let probes = self.paths.raise_doubts(&doubted);
        self.send_probes(probes).await;
    }

    async fn send_probes(&self, probes: Vec<LaneProbe>) {
        for probe in probes {
            let length = match probe.size {
                ProbeSize::Small => LENGTH,
                ProbeSize::Large => self.large_length,
            };
            self.send(Kind::LaneProbe, probe, length).await;
        }
    }

    /// Records a reply or answers a probe. The source address identifies the lane and the peer.
    async fn receive(&mut self, Datagram { kind, from, bytes }: Datagram) {
        let Some((lane, peer)) = transit::split(from.ip()) else {
            return;
        };
        let Some(message) = LaneMessage::decode(&bytes) else {
            return;
        };
        // A reply has the length of its probe, so the length tells which probe it answers.
        let size = if bytes.len() > LENGTH {
            ProbeSize::Large
        } else {
            ProbeSize::Small
        };
        let probe = LaneProbe {
            peer,
            lane,
            size,
            message,
        };
        if kind == Kind::LaneReply {
            self.paths.record_reply(probe);
            return;
        }
        let Some(mut reply) = self.paths.answer_probe(probe) else {
            return;
        };
        let transit = &self.paths.transit;
        let is_relay = transit.relays.contains_key(&transit.own.id);
        if is_relay && lane == Lane::DIRECT {
            // Tell a hidden node which address and port its NAT router assigned to it.
            reply.seen = self.source_of(peer).await;
        }
        self.send(
            Kind::LaneReply,
            LaneProbe {
                message: reply,
                ..probe
            },
            bytes.len(),
        )
        .await;
    }

    /// Sends a probe or a reply of `length` bytes, between the addresses that both nodes have on
    /// its lane.
    async fn send(&self, kind: Kind, probe: LaneProbe, length: usize) {
        let source = self.paths.transit.own.id.address(probe.lane);
        let to = SocketAddr::new(probe.peer.address(probe.lane), self.config.probe_port);
        match probe.message.encode(kind, length) {
            Ok(bytes) => {
                self.channel.send(Some(source), to, &bytes).await;
            }
            Err(error) => debug!(%error, "cannot encode a lane probe"),
        }
    }

    /// The address from which the WireGuard packets of a peer arrive. The kernel is read at most
    /// once a second.
    async fn source_of(&mut self, peer: NodeId) -> Option<SocketAddr> {
        if self.sources.is_none() {
            // The kernel can be busy with other devices for seconds.
            self.sources = match spawn_blocking(read_sources).await {
                Ok(Ok(sources)) => Some(sources),
                Ok(Err(error)) => {
                    // The peer will ask again, and we retry in the next second.
                    debug!(%error, "cannot read the endpoints of the WireGuard peers");
                    Some(BTreeMap::new())
                }
                Err(error) => {
                    debug!(%error, "reading the endpoints of the WireGuard peers was interrupted");
                    None
                }
            };
        }
        self.sources.as_ref()?.get(&peer).copied()
    }

    /// Publishes the paths for the overlay, the lanes for gossip and the causes for the status.
    /// Stores the choices if they have changed.
    fn publish(&mut self) {
        let choices = self.paths.choices();
        let detours: Detours = choices
            .iter()
            .map(|(id, choice)| (*id, choice.detour))
            .collect();
        publish(&self.state.output(), Arc::new(detours));
        publish(&self.state.shared::<OwnNode>().lanes, self.paths.lanes());
        publish(
            &self.state.output(),
            RelayCauses {
                by_peer: self.paths.causes(),
                port: self.config.wireguard_port,
            },
        );
        if choices != self.stored {
            self.file.store(choices.clone());
            self.stored = choices;
        }
    }
}

/// How the overlay reaches the peers.
#[derive(Debug, Default, PartialEq, Eq)]
struct ProgrammedPeers {
    /// The names of the peers that are reached without WireGuard.
    plain: BTreeSet<Arc<str>>,
    /// The endpoints of the hidden peers whose tunnel works at their own address, by name.
    lan_endpoints: BTreeMap<Arc<str>, SocketAddr>,
}

impl ProgrammedPeers {
    /// `None` until the overlay has set up tunnels with transit addresses.
    fn of(report: &OverlayReport) -> Option<Self> {
        report.tunnels.as_ref()?.transit.as_ref()?;
        let mut peers = Self::default();
        for (name, paths) in report.peers.iter() {
            if paths.tunnel.is_none() && !paths.paths.is_empty() {
                peers.plain.insert(Arc::clone(name));
            } else if let Some(endpoint) = paths.lan_endpoint.filter(|_| paths.is_hidden) {
                peers.lan_endpoints.insert(Arc::clone(name), endpoint);
            }
        }
        Some(peers)
    }
}

/// Reads each peer's current endpoint from the direct WireGuard device. The result is empty if the
/// device does not exist.
fn read_sources() -> netlink::Result<BTreeMap<NodeId, SocketAddr>> {
    let Some(link) = Handle::new()?.link(TUNNEL)? else {
        return Ok(BTreeMap::new());
    };
    let device = wireguard::Handle::new()?.device(link.index)?;
    let peers = device.unwrap_or_default().peers.into_values();
    Ok(peers
        .filter_map(|peer| Some((node_id(&peer)?, peer.endpoint?)))
        .collect())
}

/// The id of a WireGuard peer, which is part of its allowed address on the direct lane.
fn node_id(peer: &wireguard::Peer) -> Option<NodeId> {
    let mut addresses = peer
        .allowed_ips
        .iter()
        .filter_map(|range| transit::split(range.ip()));
    let (_, id) = addresses.find(|(lane, _)| *lane == Lane::DIRECT)?;
    Some(id)
}
