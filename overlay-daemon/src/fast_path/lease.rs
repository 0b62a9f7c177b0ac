//! The thread that grants the *lease*: the programs' permission to forward open pairs, and to send
//! frames past the bridge.
//!
//! The thread looks for obstacles and renews the lease every second, and at once after a change. So
//! the programs stop within two seconds if the daemon hangs. A host with open pairs always has a
//! lease. Any other node has one only while it is busy, because the checks would otherwise cost more
//! than they save.
//!
//! - `pods`, `routes`: read what the programs need from the kernel
//! - `open_pairs`: the checks and preparations that only open pairs need
//! - `forgiving`, `entries`: their nftables table, and their conntrack entries

mod entries;
mod forgiving;
mod open_pairs;
mod pods;
mod routes;

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use netlink::{Event, Link, Monitor};
use node_api::config::{Config, MembershipKind};
use parking_lot::Mutex;

use self::open_pairs::OpenPairs;
use self::pods::Pods;
use super::Publisher;
use super::member_maps::{Forwarded, Lease};
use super::members::SharedMembers;
use super::obstacle::Obstacle;
use super::obstacles::ObstacleFinder;
use super::programs::LinkKind;
use crate::nft;
use crate::system::poll::wait_readable;
use crate::system::waker::Waker;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node counts as busy after the programs' last report, which they repeat every second.
const BUSY_TIME: Duration = Duration::from_secs(2);
/// The least time between two updates, so that a burst of events causes few of them.
const UPDATE_PAUSE: Duration = Duration::from_millis(10);

/// The links that have the programs, by index.
pub type AttachedLinks = BTreeMap<u32, LinkKind>;

/// What the other threads of the fast path tell this one. Clones share it.
#[derive(Clone)]
pub struct LeaseInputs {
    values: Arc<Mutex<Inputs>>,
    pub waker: Waker,
}

#[derive(Clone, Default)]
struct Inputs {
    links: Arc<AttachedLinks>,
    busy_until: Option<Instant>,
}

impl LeaseInputs {
    pub fn new(waker: Waker) -> Self {
        Self {
            values: Arc::default(),
            waker,
        }
    }

    pub fn set_links(&self, links: AttachedLinks) {
        let mut values = self.values.lock();
        if *values.links != links {
            values.links = Arc::new(links);
            self.waker.wake();
        }
    }

    pub fn note_busy_node(&self) {
        let mut values = self.values.lock();
        if !values.is_busy() {
            self.waker.wake();
        }
        values.busy_until = Some(Instant::now() + BUSY_TIME);
    }
}

impl Inputs {
    fn is_busy(&self) -> bool {
        self.busy_until.is_some_and(|end| Instant::now() < end)
    }
}

pub struct Leases {
    inputs: LeaseInputs,
    members: SharedMembers,
    events: Monitor,
    obstacles: ObstacleFinder,
    pods: Pods,
    /// `None` on Kubernetes. Only conntrack knows the direction of a connection, so a later
    /// NetworkPolicy would hang connections that it allows.
    open_pairs: Option<OpenPairs>,
    publisher: Publisher,
}

impl Leases {
    pub fn new(
        config: &Config,
        inputs: LeaseInputs,
        members: SharedMembers,
        obstacles: ObstacleFinder,
        monitor: &nft::Monitor,
        publisher: Publisher,
    ) -> netlink::Result<Self> {
        let open_pairs = (config.membership != MembershipKind::Kubernetes)
            .then(|| OpenPairs::new(config, monitor, inputs.waker.clone()))
            .transpose()?;
        Ok(Self {
            inputs,
            members,
            events: Monitor::paths()?,
            obstacles,
            pods: Pods::new(config, open_pairs.is_some())?,
            open_pairs,
            publisher,
        })
    }

    /// The body of the thread. It never returns.
    pub fn run(mut self) {
        loop {
            let deadline = self.update().map(|pause| Instant::now() + pause);
            let pause_end = Instant::now() + UPDATE_PAUSE;
            let waker = self.inputs.waker.as_fd();
            let rules = self.open_pairs.as_ref().map_or(waker, AsFd::as_fd);
            wait_readable([waker, self.events.as_fd(), rules], deadline);
            thread::sleep(pause_end.saturating_duration_since(Instant::now()));
        }
    }

    /// Renews the lease as far as the obstacles allow. Returns the time until the next renewal.
    fn update(&mut self) -> Option<Duration> {
        self.inputs.waker.reset();
        let revocations = self.members.lock().revocations();
        let inputs = self.inputs.values.lock().clone();
        self.read_events();
        let has_pods = inputs.links.values().any(|kind| *kind == LinkKind::Pod);
        if !has_pods || (self.open_pairs.is_none() && !inputs.is_busy()) {
            self.grant(Lease::default(), revocations);
            self.publisher
                .update(|state| state.open_pairs_obstacle = None);
            return None;
        }
        let bridge = self.pods.update(&inputs.links, &self.members);
        if bridge.is_err() {
            self.grant(Lease::default(), revocations);
        }
        // While the rules cannot be examined, the old lease runs out.
        if !self.obstacles.refresh() {
            return Some(UPDATE_PAUSE);
        }
        let bridge = bridge.and_then(|bridge| {
            self.members.lock().check()?;
            self.obstacles.examine_bridge()?;
            Ok(bridge)
        });
        let mut pairs = None;
        if let Some(open_pairs) = &mut self.open_pairs {
            let node = open_pairs::Node {
                bridge: bridge.as_ref().map_err(Obstacle::clone),
                pods: &self.pods,
                members: &self.members,
                revocations,
            };
            let Some(outcome) = open_pairs.examine(&node, &mut self.obstacles) else {
                return Some(UPDATE_PAUSE);
            };
            pairs = Some(outcome);
        }
        let has_open_pairs = pairs == Some(Ok(()));
        let lease = bridge
            .as_ref()
            .map(|bridge| lease_on(bridge, has_open_pairs));
        self.grant(lease.unwrap_or_default(), revocations);
        self.publisher.update(|state| {
            state.bridge_obstacle = bridge.err().as_ref().map(Obstacle::to_string);
            state.open_pairs_obstacle = pairs
                .and_then(Result::err)
                .as_ref()
                .map(Obstacle::to_string);
        });
        Some(RENEWAL_INTERVAL)
    }

    fn read_events(&mut self) {
        let mut note = |event: Event| {
            self.pods.note(event);
            if let Some(open_pairs) = &mut self.open_pairs {
                open_pairs.note(event);
            }
        };
        if self.events.drain(&mut note).is_err() {
            note(Event::Overrun);
        }
        if let Some(open_pairs) = &mut self.open_pairs {
            open_pairs.follow_nftables(self.obstacles.own_tables());
        }
    }

    fn grant(&self, lease: Lease, revocations: u64) {
        let mut members = self.members.lock();
        members.grant(lease, revocations);
        self.publisher.update(|state| {
            state.open_pairs = members.has_open_pairs();
            for (kind, packets) in [
                (Forwarded::OpenPair, &mut state.open_packets),
                (Forwarded::PastTheBridge, &mut state.packets_past_the_bridge),
            ] {
                *packets = members.packets(kind).unwrap_or(*packets);
            }
        });
    }
}

fn lease_on(bridge: &Link, has_open_pairs: bool) -> Lease {
    Lease {
        has_open_pairs,
        passes_bridge: true,
        bridge: bridge.index,
        gateway: bridge.mac.map(|mac| mac.bytes()).unwrap_or_default(),
    }
}
