//! Keeps the gate's programs on both directions of the bridge and of the pods' ports.
//!
//! A link with the queueing discipline `clsact` gets them as filters, and any other with tcx. Before
//! Linux 6.6, it gets that queueing discipline instead, which costs it a few packets.

use std::collections::BTreeMap;
use std::time::Duration;

use itertools::Itertools;
use netlink::link::{add_alternative_name, delete_alternative_name};
use netlink::tc::{self, FilterQdisc, Qdisc};
use netlink::{Event, Handle, Link, Solicitation};
use tokio::time::Instant;

use super::error::Error;
use super::hooks::{self, NOTHING, filters_of, is_gate};
use super::program::Programs;
use crate::system::pod_links::{
    ChangedLinks, gate_record, is_own_filter, leads_to_pod, recorded_gate_programs,
};
use crate::system::tcx::lacks_tcx;

/// How long a port may lack a queueing discipline for filters before it gets ours, without tcx. A
/// plugin may be about to add its own.
const QDISC_DELAY: Duration = Duration::from_secs(5);

pub struct Filters {
    bridge_name: String,
    route: Handle,
    /// The bridge and the pods' ports, by index.
    links: BTreeMap<u32, KnownLink>,
    changed: ChangedLinks,
    /// Whether the bridge has lost the programs, as by `heddle cleanup --guard` before a downgrade.
    were_removed: bool,
}

struct KnownLink {
    link: Link,
    first_seen: Instant,
    /// When the link has to be examined.
    due: Option<Instant>,
    /// Whether its filters run this daemon's programs.
    has_programs: bool,
    /// Why it lacks a filter.
    obstacle: Option<&'static str>,
}

impl Filters {
    pub fn new(bridge_name: String) -> netlink::Result<Self> {
        Ok(Self {
            bridge_name,
            route: Handle::new()?,
            links: BTreeMap::new(),
            changed: ChangedLinks::All,
            were_removed: false,
        })
    }

    pub fn note(&mut self, event: Event) {
        self.changed.note(event);
    }

    /// Attaches the filters that are due. A new port has to stay without any for `delay`.
    pub fn update(&mut self, programs: &Programs, delay: Duration) -> Result<(), Error> {
        let now = Instant::now();
        if self.changed.is_empty() && self.deadline().is_none_or(|due| now < due) {
            return Ok(());
        }
        // After an error, all links are read again.
        let changed = std::mem::take(&mut self.changed);
        let bridge = self.route.link(&self.bridge_name)?;
        let current = [programs.tag.id, programs.check.id];
        let recorded = bridge
            .as_ref()
            .map(recorded_gate_programs)
            .unwrap_or_default();
        let own = [&recorded[..], &current].concat();
        let bridge = bridge.map(|bridge| bridge.index);
        self.were_removed |=
            recorded.is_empty() && bridge.is_some_and(|it| self.links.contains_key(&it));
        self.read_links(&changed, bridge, &own, now)?;
        if let Some(bridge) = bridge {
            let unrecorded = current.iter().filter(|id| !recorded.contains(id));
            let additions = unrecorded.map(|id| add_alternative_name(bridge, &gate_record(*id)));
            self.route.execute(additions.collect())?;
            self.examine_due_links(programs, &own, delay, now)?;
            let former = recorded.into_iter().filter(|id| !current.contains(id));
            delete_records(&mut self.route, bridge, former)?;
        }
        self.changed = ChangedLinks::NONE;
        Ok(())
    }

    fn examine_due_links(
        &mut self,
        programs: &Programs,
        own: &[u32],
        delay: Duration,
        now: Instant,
    ) -> Result<(), Error> {
        let is_due = |known: &KnownLink| known.due.is_some_and(|due| due <= now);
        if !self.links.values().any(is_due) {
            return Ok(());
        }
        let qdiscs = self
            .route
            .qdiscs()?
            .into_iter()
            .into_group_map_by(|qdisc| qdisc.link);
        for known in self.links.values_mut().filter(|known| is_due(known)) {
            let qdiscs = qdiscs.get(&known.link.index).map_or(&[][..], Vec::as_slice);
            match known.attach(&mut self.route, (programs, own), qdiscs, delay) {
                // The link has just been deleted, and its event follows.
                Err(_) if self.route.link_by_index(known.link.index)?.is_none() => {}
                outcome => outcome?,
            }
        }
        Ok(())
    }

    /// When [`Self::update`] has to be called without an event.
    pub fn deadline(&self) -> Option<Instant> {
        self.links.values().filter_map(|known| known.due).min()
    }

    /// Why some links lack a filter.
    pub fn obstacles(&self) -> impl Iterator<Item = String> {
        let links = self.links.values();
        links.filter_map(|known| Some(format!("{} {}", known.link.name, known.obstacle?)))
    }

    /// Drops the packets that wait for a pod's MAC address. They get their tag only when they enter
    /// the bridge, although they may have been routed while no rule checked them.
    pub fn drop_waiting_packets(&mut self) -> netlink::Result<()> {
        let Some(Link { index: dev, .. }) = self.route.link(&self.bridge_name)? else {
            return Ok(());
        };
        let neighbours = self.route.unresolved_neighbours(dev)?.into_iter();
        let deletions = neighbours.map(|ip| Solicitation { dev, ip }.forget());
        self.route
            .execute_ignoring(deletions.collect(), netlink::Error::is_not_found)
    }

    /// Removes all filters, and forgets the links.
    pub fn remove(&mut self) -> Result<(), Error> {
        self.links.clear();
        self.changed = ChangedLinks::All;
        remove(&mut self.route, &self.bridge_name).map(drop)
    }

    /// Completes a removal that this daemon has undone. An upgrade keeps the queueing discipline,
    /// whose deletion costs packets.
    pub fn finish_downgrade(&mut self) -> Result<(), Error> {
        if self.were_removed {
            remove_qdisc(&mut self.route, &self.bridge_name)?;
        }
        Ok(())
    }

    /// Reads the changed links, and makes those that need the filters due.
    fn read_links(
        &mut self,
        changed: &ChangedLinks,
        bridge: Option<u32>,
        own: &[u32],
        now: Instant,
    ) -> Result<(), Error> {
        let links = changed.read(&mut self.route)?;
        let mut former: BTreeMap<_, _> = self
            .links
            .extract_if(.., |index, _| changed.contains(*index))
            .collect();
        for link in links {
            let former = former.remove(&link.index);
            if bridge.is_some_and(|bridge| needs_filters(&link, bridge)) {
                let known = KnownLink {
                    link,
                    first_seen: former.as_ref().map_or(now, |known| known.first_seen),
                    due: Some(now),
                    has_programs: former.is_some_and(|known| known.has_programs),
                    obstacle: None,
                };
                self.links.insert(known.link.index, known);
            } else if former.is_some() {
                // Outside a bridge, nothing would remove the tag.
                hooks::clear(&mut self.route, link.index, own)?;
            }
        }
        Ok(())
    }
}

impl KnownLink {
    /// Gives the link the programs that it can have beside its `qdiscs`. `own` has the ids of this
    /// and of earlier daemons' programs.
    fn attach(
        &mut self,
        route: &mut Handle,
        (programs, own): (&Programs, &[u32]),
        qdiscs: &[Qdisc],
        delay: Duration,
    ) -> Result<(), Error> {
        let index = self.link.index;
        let is_bridge = self.link.bridge.is_some();
        let qdisc = qdiscs.iter().find_map(|qdisc| qdisc.for_filters);
        let alias = self.link.alias.as_deref().unwrap_or_default();
        self.due = None;
        let mut wanted = [Some(&programs.tag), Some(&programs.check)];
        if is_bridge {
            // The bridge's egress is where the host's packets enter it.
            wanted.reverse();
            if qdiscs.iter().any(|qdisc| qdisc.for_filters.is_none()) {
                self.obstacle = Some("has a queue, which could classify packets by their mark");
                wanted[1] = None;
            }
        } else if qdisc != Some(FilterQdisc::Clsact) && !alias.starts_with("heddle") {
            wanted = NOTHING;
        }
        if qdisc != Some(FilterQdisc::Clsact) && !lacks_tcx(index) {
            return hooks::set_tcx(index, wanted, own);
        }
        if qdisc == Some(FilterQdisc::Ingress) {
            self.obstacle = Some("has an ingress qdisc, as for a bandwidth limit");
            return Ok(());
        }
        let filters = filters_of(route, index)?;
        if !filters.iter().all(is_own_filter) {
            self.obstacle.get_or_insert(
                "has another program's filter, whose verdict skips ours unless it is \"continue\"",
            );
        }
        let start = self.first_seen + if qdisc.is_some() { delay } else { QDISC_DELAY };
        if !is_bridge && !filters.iter().any(is_gate) && Instant::now() < start {
            self.due = Some(start);
            return hooks::set_tcx(
                index,
                wanted.map(|it| it.filter(|_| !lacks_tcx(index))),
                own,
            );
        }
        if qdisc.is_none() && wanted[0].is_some() {
            route.execute(vec![tc::add_clsact_qdisc(index)])?;
        }
        hooks::set_filters(route, index, wanted, !self.has_programs)?;
        self.has_programs = true;
        hooks::set_tcx(index, NOTHING, own)
    }
}

/// Whether this is the bridge, or a port that leads to a pod.
fn needs_filters(link: &Link, bridge: u32) -> bool {
    link.index == bridge || leads_to_pod(link, bridge)
}

fn delete_records(
    route: &mut Handle,
    bridge: u32,
    programs: impl IntoIterator<Item = u32>,
) -> netlink::Result<()> {
    let deletions = programs
        .into_iter()
        .map(|id| delete_alternative_name(bridge, &gate_record(id)));
    route.execute_ignoring(deletions.collect(), netlink::Error::is_not_found)
}

/// Whether the bridge has the gate's programs.
pub fn exist(route: &mut Handle, bridge: &str) -> netlink::Result<bool> {
    Ok(route
        .link(bridge)?
        .is_some_and(|bridge| !recorded_gate_programs(&bridge).is_empty()))
}

/// Removes the programs, and returns whether there were any.
pub fn remove(route: &mut Handle, bridge: &str) -> Result<bool, Error> {
    let Some(bridge) = route.link(bridge)? else {
        return Ok(false);
    };
    let own = recorded_gate_programs(&bridge);
    for link in route.links()? {
        if needs_filters(&link, bridge.index) {
            hooks::clear(route, link.index, &own)?;
        }
    }
    delete_records(route, bridge.index, own.iter().copied())?;
    Ok(!own.is_empty())
}

/// Deletes the bridge's `clsact` if it is empty and may be ours. Release 0.7.0 has no fast path beside
/// it. This costs a few packets.
pub fn remove_qdisc(route: &mut Handle, bridge: &str) -> netlink::Result<()> {
    if let Some(Link { index, .. }) = route.link(bridge)?
        && lacks_tcx(index)
        && route.filter_qdisc(index)? == Some(FilterQdisc::Clsact)
        && filters_of(route, index)?.is_empty()
    {
        route.delete_clsact_qdisc(index)?;
    }
    Ok(())
}
