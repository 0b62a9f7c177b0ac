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

use super::message::{LENGTH, Message};
use super::pair::Size;
use super::paths::{Choices, Paths, Probe};
use super::status::Causes;
use crate::core::cache::Cache;
use crate::core::{State, publish};
use crate::membership::{Membership, OwnNode};
use crate::overlay::Report;
use crate::overlay::detours::Detours;
use crate::overlay::underlay::MIN_IPV6_MTU;
use crate::peers::{Channel, Datagram};
use crate::reachability::TroubledPeers;

/// The replies of all rounds arrive together.
const MAX_QUEUED_DATAGRAMS: usize = 256;

pub(super) struct EventLoop {
    config: Config,
    state: State,
    channel: Channel,
    paths: Paths,
    file: Cache<Choices>,
    stored: Choices,
    /// See [`OwnNode::confirmed`].
    confirmed: BTreeSet<String>,
    /// The length of a large probe in bytes.
    large_length: usize,
    /// The sources of the peers' WireGuard packets, if they were read in this second.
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
        let stored: Choices = file.load().unwrap_or_default();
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

    pub async fn run(mut self) -> Infallible {
        let mut datagrams = self
            .channel
            .register(&[Kind::LaneProbe, Kind::LaneReply], MAX_QUEUED_DATAGRAMS);
        let (mut membership, mut troubled) = (
            self.state.watch::<Membership>(),
            self.state.watch::<TroubledPeers>(),
        );
        let mut confirmed = self.state.shared::<OwnNode>().confirmed.subscribe();
        let mut seconds = ticks::every(Duration::from_secs(1));
        loop {
            tokio::select! {
                Some(datagram) = datagrams.recv() => {
                    self.receive(datagram).await;
                    continue;
                }
                _ = seconds.tick() => {
                    self.tick().await;
                    continue;
                }
                Ok(()) = confirmed.changed() => {
                    let names = confirmed.borrow_and_update().clone();
                    self.set_confirmed(names).await;
                    continue;
                }
                Ok(()) = membership.changed() => {}
                Ok(()) = troubled.changed() => {}
            }
            let transit = membership.borrow_and_update().transit.clone();
            if let Some(transit) = transit {
                self.paths
                    .set_nodes(&transit, &troubled.borrow_and_update().0);
                self.publish();
            }
        }
    }

    async fn tick(&mut self) {
        self.sources = None;
        let underlay = self
            .state
            .watch::<Report>()
            .borrow()
            .underlay
            .as_ref()
            .map(|it| (it.endpoints.clone(), it.tunnel_mtu()));
        let Some((local, mtu)) = underlay else { return };
        self.paths.local = local;
        let large = mtu.min(MIN_IPV6_MTU);
        self.large_length = large.saturating_sub(headers(transit::PREFIX.ip())) as usize;
        let probes = self.paths.tick();
        self.send_probes(probes).await;
        self.publish();
    }

    async fn set_confirmed(&mut self, confirmed: BTreeSet<String>) {
        let doubted = self.confirmed.difference(&confirmed);
        let doubted = doubted
            .filter_map(|name| Some(self.paths.transit.peers.get(name)?.id))
            .collect();
        self.confirmed = confirmed;
        let probes = self.paths.raise_doubts(&doubted);
        self.send_probes(probes).await;
    }

    async fn send_probes(&self, probes: Vec<Probe>) {
        for probe in probes {
            let length = match probe.size {
                Size::Small => LENGTH,
                Size::Large => self.large_length,
            };
            self.send(Kind::LaneProbe, probe, length).await;
        }
    }

    async fn receive(&mut self, Datagram { kind, from, bytes }: Datagram) {
        let Some(((lane, peer), message)) = transit::split(from.ip()).zip(Message::decode(&bytes))
        else {
            return;
        };
        let size = if bytes.len() > LENGTH {
            Size::Large
        } else {
            Size::Small
        };
        let probe = Probe {
            peer,
            lane,
            size,
            message,
        };
        if kind == Kind::LaneReply {
            self.paths.answered(probe);
        } else if let Some(mut message) = self.paths.probed(probe) {
            let transit = &self.paths.transit;
            if lane == Lane::DIRECT && transit.relays.contains_key(&transit.own.id) {
                message.seen = self.source_of(peer).await;
            }
            self.send(Kind::LaneReply, Probe { message, ..probe }, bytes.len())
                .await;
        }
    }

    async fn send(
        &self,
        kind: Kind,
        Probe {
            peer,
            lane,
            message,
            ..
        }: Probe,
        length: usize,
    ) {
        let (source, to) = (
            self.paths.transit.own.id.address(lane),
            SocketAddr::new(peer.address(lane), self.config.probe_port),
        );
        self.channel
            .send(Some(source), to, &message.encode(kind, length))
            .await;
    }

    async fn source_of(&mut self, peer: NodeId) -> Option<SocketAddr> {
        if self.sources.is_none() {
            // The kernel can be busy with other devices for seconds.
            self.sources = Some(spawn_blocking(read_sources).await.ok()?.unwrap_or_default());
        }
        self.sources.as_ref()?.get(&peer).copied()
    }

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
            Causes {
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

/// The endpoints of the first device. A peer's address on the direct lane tells its id.
fn read_sources() -> Option<BTreeMap<NodeId, SocketAddr>> {
    let link = Handle::new().ok()?.link(TUNNEL).ok()??;
    let device = wireguard::Handle::new().ok()?.device(link.index).ok()??;
    let source = |peer: wireguard::Peer| {
        let mut addresses = peer
            .allowed_ips
            .iter()
            .filter_map(|range| transit::split(range.ip()));
        addresses
            .find(|(lane, _)| *lane == Lane::DIRECT)
            .map(|(_, id)| id)
            .zip(peer.endpoint)
    };
    Some(device.peers.into_values().filter_map(source).collect())
}
