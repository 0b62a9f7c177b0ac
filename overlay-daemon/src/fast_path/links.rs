//! Attaches the programs to pod links, the overlay's devices and the uplink.
//!
//! A thread watches the kernel's link events. Each link that needs the programs moves through the
//! [`AttachStage`]s, one stage per round.
//!
//! There are two hooks. tcx (Linux 6.6) needs no setup on the link, and its programs run before all
//! filters. `tc` filters need the `clsact` queueing discipline; a link that has it is *prepared*.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};

use netlink::tc::{self, FilterQdisc};
use netlink::{Event, Handle, Link, Monitor};
use node_api::config::Config;
use node_api::names::{DEVICES, TUNNELS};
use node_api::tunnels::EncryptionMode;
use tokio::sync::watch;
use tracing::{debug, warn};

use super::lease::LeaseInputs;
use super::programs::{AttachedPrograms, Hook, LinkKind, Programs};
use super::uplink::find_uplink;
use super::{FastPathState, Publisher};
use crate::system::pod_links::{ChangedLinks, PluginChain, leads_to_pod};
use crate::system::poll::wait_readable;
use crate::system::tcx::lacks_tcx;

/// The minimum time between two updates, so that a burst of events causes one update. An RCU grace
/// period is usually shorter.
const MIN_UPDATE_GAP: Duration = Duration::from_millis(50);
/// The pause after a failed read of the links.
const RETRY_DELAY: Duration = Duration::from_secs(1);

const HAS_INGRESS: &str = "has an ingress qdisc, which cannot hold the programs";
const SLOW_PODS: &str = "some veth links lack a clsact qdisc: they were created without the fast path, or with an egress limit";
const NEEDS_REBOOT: &str = "was created while the fast path was off; before Linux 6.6, connections through it stay slow until the next reboot";

pub struct Links {
    bridge: String,
    /// Without encryption, leftover WireGuard devices from an earlier configuration get no
    /// programs.
    has_tunnels: bool,
    chain: watch::Receiver<PluginChain>,
    route: Handle,
    events: Monitor,
    programs: Programs,
    /// The links that need the programs, by interface index.
    links: BTreeMap<u32, KnownLink>,
    lease: LeaseInputs,
    publisher: Publisher,
}

/// A link that has the programs, or will have them.
struct KnownLink {
    name: String,
    index: u32,
    kind: LinkKind,
    is_up: bool,
    hook: Hook,
    stage: AttachStage,
}

enum AttachStage {
    /// The link will be prepared at this time.
    Waiting(Instant),
    /// Filters are enabled, or not needed.
    Prepared,
    Attached {
        _programs: AttachedPrograms,
    },
    /// A step failed for this reason.
    Failed(String),
    /// Attaching the programs could disturb this overlay device. The text follows its name in the
    /// status.
    Skipped(&'static str),
}

impl AttachStage {
    fn skip_reason(&self) -> Option<&'static str> {
        match self {
            Self::Skipped(reason) => Some(reason),
            _ => None,
        }
    }
}

impl Links {
    pub fn new(
        config: &Config,
        mode: EncryptionMode,
        chain: watch::Receiver<PluginChain>,
        programs: Programs,
        lease: LeaseInputs,
        publisher: Publisher,
    ) -> netlink::Result<Self> {
        Ok(Self {
            bridge: config.bridge.clone(),
            has_tunnels: mode.has_tunnels(),
            chain,
            route: Handle::new()?,
            events: Monitor::links_and_qdiscs()?,
            programs,
            links: BTreeMap::new(),
            lease,
            publisher,
        })
    }

    /// The body of the thread. It never returns.
    pub fn run(mut self) {
        let mut changed = ChangedLinks::All;
        loop {
            if let Err(error) = self.update_links(changed) {
                warn!(%error, "cannot read the links for the fast path");
                thread::sleep(RETRY_DELAY);
                // Reread everything: there may be no further event for the links that changed.
                changed = ChangedLinks::All;
                continue;
            }
            for link in self.links.values_mut() {
                link.advance(&mut self.programs, &mut self.route);
            }
            let links = self.links.values();
            let attached = links.filter(|link| matches!(link.stage, AttachStage::Attached { .. }));
            self.lease
                .set_links(attached.map(|link| (link.index, link.kind)).collect());
            self.publisher.update(|state| self.describe(state));
            changed = self.wait_for_changes();
        }
    }

    /// Reads the changed links, and updates the list of links that need the programs.
    fn update_links(&mut self, mut changed: ChangedLinks) -> netlink::Result<()> {
        let uplink = self.usable_uplink(&changed)?;
        self.links
            .retain(|index, link| link.kind != LinkKind::Uplink || Some(*index) == uplink);
        // The uplink can change without an event for the new one, so it is always read.
        if let Some(uplink) = uplink {
            changed.note(Event::Link(uplink));
        }
        let bridge = self.route.link(&self.bridge)?.map(|bridge| bridge.index);
        let mut wanted = BTreeMap::new();
        for link in changed.read(&mut self.route)? {
            let kind = kind_of(&link, uplink, bridge)
                .filter(|kind| self.has_tunnels || *kind != LinkKind::Wireguard);
            if let Some(kind) = kind {
                wanted.insert(link.index, (link, kind));
            }
        }
        self.links
            .retain(|index, _| wanted.contains_key(index) || !changed.contains(*index));
        for (link, kind) in wanted.into_values() {
            self.add_link(link, kind)?;
        }
        Ok(())
    }

    /// The uplink's index, unless it has someone else's ingress filters, which our programs would
    /// bypass.
    fn usable_uplink(&mut self, changed: &ChangedLinks) -> netlink::Result<Option<u32>> {
        let Some(index) = find_uplink(&mut self.route)? else {
            return Ok(None);
        };
        // Avoid the query below if possible: it makes the kernel list every link's queueing
        // disciplines.
        if self.links.contains_key(&index) && !changed.contains(index) {
            return Ok(Some(index));
        }
        let has_filters = self.route.filter_qdisc(index)?.is_some();
        Ok(if has_filters { None } else { Some(index) })
    }

    /// Starts tracking a link. A known link keeps its stage, unless it needs a different hook or a
    /// retry.
    fn add_link(&mut self, link: Link, kind: LinkKind) -> netlink::Result<()> {
        let index = link.index;
        let (hook, stage) = self.first_stage(index, kind)?;
        if let Some(known) = self.links.get_mut(&index) {
            known.is_up = link.up;
            // The plugin may have added the queueing discipline after the last attempt.
            let is_retried = kind == LinkKind::Pod && matches!(known.stage, AttachStage::Failed(_));
            let is_same = known.hook == hook && known.stage.skip_reason() == stage.skip_reason();
            if is_same && !is_retried {
                return Ok(());
            }
        }
        let link = KnownLink {
            name: link.name,
            index,
            kind,
            is_up: link.up,
            hook,
            stage,
        };
        self.links.insert(index, link);
        Ok(())
    }

    /// The hook for a link, and the stage at which it begins.
    fn first_stage(&mut self, index: u32, kind: LinkKind) -> netlink::Result<(Hook, AttachStage)> {
        let now = Instant::now();
        Ok(match kind {
            LinkKind::Pod => {
                let delay = self.chain.borrow().filter_delay();
                (Hook::Filter, AttachStage::Waiting(now + delay))
            }
            LinkKind::Vxlan | LinkKind::Wireguard => self.first_stage_of_device(index, kind)?,
            LinkKind::Uplink => (Hook::Tcx, AttachStage::Prepared),
        })
    }

    /// The hook and the first stage for a VXLAN or WireGuard device.
    fn first_stage_of_device(
        &mut self,
        index: u32,
        kind: LinkKind,
    ) -> netlink::Result<(Hook, AttachStage)> {
        let reason = match self.route.filter_qdisc(index)? {
            // Existing filters must see the packets first, and tcx programs would run before them.
            Some(FilterQdisc::Clsact) => return Ok((Hook::Filter, AttachStage::Prepared)),
            Some(FilterQdisc::Ingress) => HAS_INGRESS,
            None if !lacks_tcx(index) => return Ok((Hook::Tcx, AttachStage::Prepared)),
            // Adding `clsact` to a device that is in use drops packets, so a WireGuard device only
            // gets it from the overlay, when it is created.
            None if kind == LinkKind::Wireguard => NEEDS_REBOOT,
            // This attempt fails, and `KnownLink::attach` then adds `clsact`.
            None => return Ok((Hook::Tcx, AttachStage::Prepared)),
        };
        Ok((Hook::Filter, AttachStage::Skipped(reason)))
    }

    /// Writes the pod count and any problem to the status. Only failures on VXLAN devices count as
    /// problems: a pod may simply have been deleted, or lack `clsact`.
    fn describe(&self, state: &mut FastPathState) {
        state.links = 0;
        state.problem = None;
        for link in self.links.values() {
            match (link.kind, &link.stage) {
                (LinkKind::Pod, AttachStage::Attached { .. }) => state.links += 1,
                (LinkKind::Vxlan, AttachStage::Failed(cause)) => {
                    state.problem = Some(cause.clone())
                }
                _ => {}
            }
        }
        state.link_obstacles = self.link_obstacles();
    }

    /// Explains which links lack the programs.
    fn link_obstacles(&self) -> Vec<String> {
        let mut obstacles = Vec::new();
        let mut has_slow_pods = false;
        for link in self.links.values() {
            let name = &link.name;
            match (link.kind, &link.stage) {
                // The VXLAN device is down while all peers use encryption. It then carries no
                // traffic, so don't report it.
                (LinkKind::Vxlan, _) if !link.is_up => {}
                (_, AttachStage::Skipped(reason)) => obstacles.push(format!("{name} {reason}")),
                (LinkKind::Wireguard, AttachStage::Failed(cause)) => {
                    obstacles.push(format!("cannot attach the programs to {name}: {cause}"));
                }
                (LinkKind::Pod, AttachStage::Failed(_)) => has_slow_pods = true,
                _ => {}
            }
        }
        // Pods that were created while the fast path was off stay slow.
        if has_slow_pods && self.has_tunnels {
            obstacles.push(SLOW_PODS.to_owned());
        }
        obstacles
    }

    /// Waits for the next event, or until a link is due for its next stage.
    fn wait_for_changes(&mut self) -> ChangedLinks {
        let due_times = self.links.values().filter_map(|link| match link.stage {
            AttachStage::Waiting(time) => Some(time),
            AttachStage::Prepared => Some(Instant::now()),
            AttachStage::Attached { .. } | AttachStage::Failed(_) | AttachStage::Skipped(_) => None,
        });
        wait_readable([self.events.as_fd()], due_times.min());
        thread::sleep(MIN_UPDATE_GAP);
        let mut changed = ChangedLinks::NONE;
        if let Err(error) = self.events.drain(|event| changed.note(event)) {
            warn!(%error, "cannot read kernel events");
            return ChangedLinks::All;
        }
        changed
    }
}

impl KnownLink {
    /// Takes the link to its next stage, if that is due.
    fn advance(&mut self, programs: &mut Programs, route: &mut Handle) {
        match self.stage {
            // The `bridge` plugin has added `clsact` to a pod's link before bringing it up. Adding it
            // later would drop packets.
            AttachStage::Waiting(time) if time <= Instant::now() => {
                self.stage = AttachStage::Prepared
            }
            AttachStage::Prepared => self.attach(programs, route),
            _ => {}
        }
    }

    /// Attaches the programs. On failure, falls back to another hook if possible, and otherwise
    /// enters `AttachStage::Failed`.
    fn attach(&mut self, programs: &mut Programs, route: &mut Handle) {
        let problem = match programs.attach(self.index, self.kind, self.hook) {
            Ok(_programs) => {
                self.stage = AttachStage::Attached { _programs };
                return;
            }
            Err(problem) => problem,
        };
        debug!(link = %self.name, hook = ?self.hook, %problem, "cannot attach the programs of the fast path");
        // Without tcx in the kernel, a VXLAN device falls back to filters. The uplink is not ours,
        // so we don't add a queueing discipline to it.
        if self.kind == LinkKind::Vxlan && self.hook == Hook::Tcx {
            self.hook = Hook::Filter;
            // The filters follow in the next round: within an RCU grace period, adding one blocks.
            if let Err(error) = route.execute(vec![tc::add_clsact_qdisc(self.index)])
                && !error.is_already_exists()
            {
                self.stage = AttachStage::Failed(error.to_string());
            }
        } else {
            self.stage = AttachStage::Failed(problem.cause);
        }
    }
}

/// Which programs a link needs, if any. `uplink` and `bridge` are interface indexes.
fn kind_of(link: &Link, uplink: Option<u32>, bridge: Option<u32>) -> Option<LinkKind> {
    if DEVICES.contains(&&*link.name) {
        return Some(LinkKind::Vxlan);
    }
    // The programs trust that packets arriving on this device were encrypted, so check its kind as
    // well as its name.
    if TUNNELS.contains(&&*link.name) && link.kind.as_deref() == Some("wireguard") {
        return Some(LinkKind::Wireguard);
    }
    if Some(link.index) == uplink {
        // The programs expect an Ethernet header.
        return link.mac.is_some().then_some(LinkKind::Uplink);
    }
    leads_to_pod(link, bridge?).then_some(LinkKind::Pod)
}
