//! Attaches the programs to the links of pods, to the VXLAN devices and to the uplink.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};

use netlink::{Event, Handle, Link, Monitor};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use node_api::config::Config;
use node_api::names::DEVICES;
use tokio::sync::watch;
use tracing::warn;

use super::programs::{AttachedPrograms, Hook, LinkKind, Programs, prepare};
use super::{FastPathState, PluginChain, Publisher};

/// The time after which all plugins have probably been executed for a new pod. Those of other projects, for example the reference
/// plugin `bandwidth`, can fail if a link already has filters.
const PLUGINS_TIME: Duration = Duration::from_secs(5);
/// The minimum time between two updates, so that a burst of events causes one update. An RCU grace period is usually shorter.
const MIN_UPDATE_GAP: Duration = Duration::from_millis(50);
/// After a failed read, all links are read: no further event may name those that have changed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub struct Links {
    bridge: String,
    chain: watch::Receiver<PluginChain>,
    route: Handle,
    events: Monitor,
    programs: Programs,
    /// By interface index.
    links: BTreeMap<u32, KnownLink>,
    state: Publisher,
}

/// A link that has the programs, or will have them.
struct KnownLink {
    name: String,
    kind: LinkKind,
    hook: Hook,
    progress: Progress,
}

enum Progress {
    /// The programs are attached at this time.
    Waiting(Instant),
    /// Filters are enabled, or not needed.
    Prepared,
    Attached {
        _programs: AttachedPrograms,
    },
    /// With the reason.
    Failed(String),
}

impl Links {
    pub fn new(
        config: &Config,
        chain: watch::Receiver<PluginChain>,
        programs: Programs,
        state: Publisher,
    ) -> netlink::Result<Self> {
        Ok(Self {
            bridge: config.bridge.clone(),
            chain,
            route: Handle::new()?,
            events: Monitor::links_and_qdiscs()?,
            programs,
            links: BTreeMap::new(),
            state,
        })
    }

    pub fn run(mut self) {
        // `None`: all links.
        let mut changed = None;
        loop {
            while let Err(error) = self.find_links(changed.take()) {
                warn!(%error, "cannot read the links for the fast path");
                thread::sleep(RETRY_DELAY);
            }
            self.attach();
            self.state.update(|state| self.describe(state));
            changed = self.wait();
        }
    }

    /// Updates the list after changes of these links.
    fn find_links(&mut self, mut changed: Option<BTreeSet<u32>>) -> netlink::Result<()> {
        let uplink = self.uplink(changed.as_ref())?;
        self.links
            .retain(|index, link| link.kind != LinkKind::Uplink || Some(*index) == uplink);
        if let Some(changed) = &mut changed {
            changed.extend(uplink);
        }
        let bridge = self.route.link(&self.bridge)?.map(|bridge| bridge.index);
        let links = match &changed {
            None => self.route.links()?,
            Some(indexes) => {
                let links = indexes.iter().map(|index| self.route.link_by_index(*index));
                links
                    .filter_map(Result::transpose)
                    .collect::<Result<_, _>>()?
            }
        };
        let kind = |link: &Link| match link.kind.as_deref() {
            _ if DEVICES.contains(&&*link.name) => Some(LinkKind::Vxlan),
            // The programs expect an Ethernet header.
            _ if Some(link.index) == uplink => link.mac.map(|_| LinkKind::Uplink),
            Some("veth")
                if link.peer_netns_id.is_some()
                    && link.master.is_some()
                    && link.master == bridge =>
            {
                Some(LinkKind::Pod)
            }
            _ => None,
        };
        let links: BTreeMap<u32, (Link, LinkKind)> = links
            .into_iter()
            .filter_map(|link| Some((link.index, (kind(&link)?, link))))
            .map(|(index, (kind, link))| (index, (link, kind)))
            .collect();
        let is_unchanged = |index: &u32| changed.as_ref().is_some_and(|some| !some.contains(index));
        self.links
            .retain(|index, _| links.contains_key(index) || is_unchanged(index));
        for (index, (link, kind)) in links {
            let (hook, progress) = match kind {
                LinkKind::Pod if *self.chain.borrow() == PluginChain::Own => {
                    (Hook::Filter, Progress::Waiting(Instant::now()))
                }
                LinkKind::Pod => (
                    Hook::Filter,
                    Progress::Waiting(Instant::now() + PLUGINS_TIME),
                ),
                LinkKind::Vxlan if self.route.has_ingress_qdisc(index)? => {
                    (Hook::Filter, Progress::Waiting(Instant::now()))
                }
                LinkKind::Vxlan | LinkKind::Uplink => (Hook::Tcx, Progress::Prepared),
            };
            // The plugin may have added the queueing discipline after the last attempt.
            let is_repeated = |known: &KnownLink| {
                kind == LinkKind::Pod && matches!(known.progress, Progress::Failed(_))
            };
            if self
                .links
                .get(&index)
                .is_none_or(|known| known.hook != hook || is_repeated(known))
            {
                let name = link.name;
                self.links.insert(
                    index,
                    KnownLink {
                        name,
                        kind,
                        hook,
                        progress,
                    },
                );
            }
        }
        Ok(())
    }

    /// The index of the uplink, if it should have the programs. They would take packets past the ingress filters of others.
    fn uplink(&mut self, changed: Option<&BTreeSet<u32>>) -> netlink::Result<Option<u32>> {
        let Some(index) = find_uplink(&mut self.route)? else {
            return Ok(None);
        };
        // The kernel lists the queueing disciplines of all links.
        let is_known = self.links.contains_key(&index)
            && changed.is_some_and(|changed| !changed.contains(&index));
        Ok((is_known || !self.route.has_ingress_qdisc(index)?).then_some(index))
    }

    /// Takes the next step for each link that is due.
    fn attach(&mut self) {
        for link in self.links.values_mut() {
            let next = match link.progress {
                // The plugin `bridge` prepares the link of a pod before it is up. Later, that would drop packets.
                Progress::Waiting(time) if time <= Instant::now() => match link.kind {
                    LinkKind::Pod => Ok(Progress::Prepared),
                    LinkKind::Vxlan | LinkKind::Uplink => {
                        prepare(&link.name).map(|()| Progress::Prepared)
                    }
                },
                Progress::Prepared => {
                    match self.programs.attach(&link.name, link.kind, link.hook) {
                        // The kernel has no tcx. The uplink is not ours, so it gets no queueing discipline.
                        Err(_) if (link.kind, link.hook) == (LinkKind::Vxlan, Hook::Tcx) => {
                            link.hook = Hook::Filter;
                            prepare(&link.name).map(|()| Progress::Prepared)
                        }
                        attached => attached.map(|_programs| Progress::Attached { _programs }),
                    }
                }
                _ => continue,
            };
            link.progress = next.unwrap_or_else(|problem| Progress::Failed(problem.cause));
        }
    }

    /// Only failures of VXLAN devices are problems: a pod may have been deleted, or lack the queueing discipline `clsact`.
    fn describe(&self, state: &mut FastPathState) {
        (state.links, state.problem) = (0, None);
        for link in self.links.values() {
            match (link.kind, &link.progress) {
                (LinkKind::Pod, Progress::Attached { .. }) => state.links += 1,
                (LinkKind::Vxlan, Progress::Failed(cause)) => state.problem = Some(cause.clone()),
                _ => {}
            }
        }
    }

    /// Waits for the next event or step. Returns the changed links, or `None` if events were lost.
    fn wait(&mut self) -> Option<BTreeSet<u32>> {
        let steps = self.links.values().filter_map(|link| match link.progress {
            Progress::Waiting(time) => Some(time.saturating_duration_since(Instant::now())),
            Progress::Prepared => Some(Duration::ZERO),
            Progress::Attached { .. } | Progress::Failed(_) => None,
        });
        let timeout = steps.min().map(PollTimeout::try_from);
        let timeout = timeout.map_or(PollTimeout::NONE, |time| time.unwrap_or(PollTimeout::MAX));
        let mut descriptors = [PollFd::new(self.events.as_fd(), PollFlags::POLLIN)];
        // The only expected error is EINTR, after which there are no changes.
        let _ = poll(&mut descriptors, timeout);
        thread::sleep(MIN_UPDATE_GAP);
        let mut changed = Some(BTreeSet::new());
        let drained = self.events.drain(|event| match (event, &mut changed) {
            (Event::Link(index), Some(changed)) => drop(changed.insert(index)),
            _ => changed = None,
        });
        match drained {
            Ok(()) => changed,
            Err(error) => {
                warn!(%error, "cannot read kernel events");
                None
            }
        }
    }
}

/// The index of the link with the address of the VXLAN device.
pub fn find_uplink(route: &mut Handle) -> netlink::Result<Option<u32>> {
    let local = route
        .link(DEVICES[0])?
        .and_then(|device| device.vxlan?.local);
    let mut addresses = route.addresses(None)?.into_iter();
    Ok(addresses
        .find(|address| Some(address.network.ip()) == local)
        .map(|address| address.index))
}
