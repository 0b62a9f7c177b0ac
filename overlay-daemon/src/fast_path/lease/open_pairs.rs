//! Decides whether a host may forward open pairs, and prepares the host for them.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use base::overlap;
use netlink::nft::{Notification, Notifications};
use netlink::{Event, Handle, Link};
use node_api::config::Config;
use tracing::warn;

use super::entries::Entries;
use super::forgiving::ForgivingTable;
use super::pods::Pods;
use super::routes;
use crate::fast_path::members::SharedMembers;
use crate::fast_path::obstacle::Obstacle;
use crate::fast_path::obstacles::ObstacleFinder;
use crate::fast_path::programs::LinkKind;
use crate::fast_path::throttle::Throttle;
use crate::nft::Monitor;
use crate::system::waker::Waker;

/// The pause after an evaluation of the host's rules, as a multiple of its CPU time.
const EVALUATION_PAUSE: u32 = 20;

pub struct OpenPairs {
    config: Config,
    route: Handle,
    notifications: Notifications,
    forgiving: ForgivingTable,
    entries: Entries,
    /// The attached links that lead to peers.
    links: Vec<(Link, LinkKind)>,
    /// The verdicts on other programs' rules and routes. `None` after a change.
    on_rules: Option<Result<(), Obstacle>>,
    on_routes: Option<Result<(), Obstacle>>,
    evaluations: Throttle,
    /// The revisions that the last examination saw.
    revocations: u64,
    pods_revision: u64,
    legacy_revision: u64,
}

/// What the `lease` thread has found so far.
pub struct Node<'a> {
    /// The bridge, if frames may skip it.
    pub bridge: Result<&'a Link, Obstacle>,
    pub pods: &'a Pods,
    pub members: &'a SharedMembers,
    pub revocations: u64,
}

impl OpenPairs {
    pub fn new(config: &Config, monitor: &Monitor, waker: Waker) -> netlink::Result<Self> {
        let ranges = &config.cluster_cidrs;
        Ok(Self {
            config: config.clone(),
            route: Handle::new()?,
            notifications: Notifications::subscribe()?,
            forgiving: ForgivingTable::new(ranges.clone(), monitor, waker)?,
            entries: Entries::new(ranges.clone()),
            links: Vec::new(),
            on_rules: None,
            on_routes: None,
            evaluations: Throttle::new(Duration::ZERO, EVALUATION_PAUSE),
            revocations: 0,
            pods_revision: 0,
            legacy_revision: 0,
        })
    }

    pub fn note(&mut self, event: Event) {
        let ranges = &self.config.cluster_cidrs;
        match event {
            Event::Link(_) => {}
            Event::Route {
                destination: Some(destination),
                ..
            } if !ranges.iter().any(|range| overlap(*range, destination)) => {}
            _ => self.on_routes = None,
        }
    }

    /// Notes other programs' changes to nftables, and repairs our table.
    pub fn follow_nftables(&mut self, own_tables: &[&str]) {
        let drained = self.notifications.drain(|notification| {
            if !matches!(notification, Notification::Changed { table, .. } if own_tables.contains(&table)) {
                self.on_rules = None;
            }
        });
        if drained.is_err() {
            self.on_rules = None;
        }
        if let Err(error) = self.forgiving.repair() {
            warn!(%error, "cannot restore the nftables table for open pairs");
        }
    }

    /// Looks for an obstacle. Returns `None` if the rules have changed, but it is too early to
    /// evaluate them again.
    pub fn examine(
        &mut self,
        node: &Node,
        obstacles: &mut ObstacleFinder,
    ) -> Option<Result<(), Obstacle>> {
        self.follow_revisions(node, obstacles.legacy_revision());
        let outcome = match self.check_settings(node, obstacles) {
            Ok(bridge) => self
                .check_rules(obstacles)?
                .and_then(|()| self.check_routes(bridge, node.members)),
            Err(obstacle) => Err(obstacle),
        };
        if outcome.is_err() {
            self.entries.distrust();
            return Some(outcome);
        }
        let written = self.forgiving.require().map_err(Obstacle::from);
        Some(written.and_then(|()| self.entries.check(node.members)))
    }

    /// Forgets the verdicts whose inputs have changed.
    fn follow_revisions(&mut self, node: &Node, legacy_revision: u64) {
        if self.pods_revision != node.pods.revision() {
            self.entries.schedule();
            let links = node.pods.links().filter(|(_, kind)| *kind != LinkKind::Pod);
            let links: Vec<_> = links.map(|(link, kind)| (link.clone(), kind)).collect();
            if self.links != links {
                self.links = links;
                self.on_rules = None;
                self.on_routes = None;
            }
        }
        if self.revocations != node.revocations {
            self.entries.schedule();
            self.on_routes = None;
        }
        if self.legacy_revision != legacy_revision {
            self.on_rules = None;
        }
        self.pods_revision = node.pods.revision();
        self.revocations = node.revocations;
        self.legacy_revision = legacy_revision;
    }

    fn check_settings<'a>(
        &self,
        node: &Node<'a>,
        obstacles: &ObstacleFinder,
    ) -> Result<&'a Link, Obstacle> {
        if self.config.flow_history {
            return Err(Obstacle::FlowHistory);
        }
        let bridge = node.bridge.clone()?;
        let mut links = node.pods.links().map(|(link, _)| link);
        let is_isolated = |link: &&Link| {
            link.master == Some(bridge.index) && link.port.is_some_and(|port| port.isolated)
        };
        if let Some(port) = links.find(is_isolated) {
            return Err(Obstacle::IsolatedPort(port.name.clone()));
        }
        obstacles.check_for_open_pairs(self.links.iter().map(|(link, _)| link))?;
        Ok(bridge)
    }

    fn check_rules(&mut self, obstacles: &mut ObstacleFinder) -> Option<Result<(), Obstacle>> {
        if is_missing(self.on_rules.as_ref()) {
            let start = self.evaluations.start()?;
            let links = self.links.iter().map(|(link, _)| link);
            self.on_rules = Some(obstacles.examine_pair_rules(&self.config.cluster_cidrs, links));
            self.evaluations.finish(start);
        }
        self.on_rules.clone()
    }

    fn check_routes(&mut self, bridge: &Link, members: &SharedMembers) -> Result<(), Obstacle> {
        if is_missing(self.on_routes.as_ref()) {
            let hops = routes::read(&mut self.route, &self.config, bridge, &self.links);
            self.on_routes = Some(hops.map(|hops| members.lock().set_hops(hops)));
        }
        self.on_routes.clone().unwrap_or(Ok(()))
    }
}

impl AsFd for OpenPairs {
    /// Readable after a change to nftables.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.notifications.as_fd()
    }
}

/// Whether a verdict has to be found again. A failed read is no verdict.
fn is_missing(verdict: Option<&Result<(), Obstacle>>) -> bool {
    matches!(verdict, None | Some(Err(Obstacle::Unreadable(_))))
}
