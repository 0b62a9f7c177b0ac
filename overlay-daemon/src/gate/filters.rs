//! Attaches the gate's filters to both directions of the bridge and of the pods' ports.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::time::Duration;

use itertools::Itertools;
use netlink::tc::{self, Direction, Filter, FilterQdisc, ProgramFilter, Qdisc};
use netlink::{Event, Handle, Link, Request, Solicitation};
use node_api::names::GATE_FILTER;
use tokio::time::Instant;

use super::program::Programs;
use crate::system::pod_links::{ChangedLinks, is_own_filter, leads_to_pod};

/// After other programs' filters, which then see no tag, and before the fast path's, which must not
/// learn the path of a dropped packet.
const PRIORITY: u32 = 0xfffe;
/// How long a port may lack a queueing discipline for filters before it gets ours. A plugin may be
/// about to add its own.
const QDISC_DELAY: Duration = Duration::from_secs(5);

pub struct Filters {
    bridge_name: String,
    route: Handle,
    /// The bridge and the pods' ports, by index.
    links: BTreeMap<u32, KnownLink>,
    changed: ChangedLinks,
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
        })
    }

    pub fn note(&mut self, event: Event) {
        self.changed.note(event);
    }

    /// Attaches the filters that are due. A new port has to stay without any for `delay`.
    pub fn update(&mut self, programs: &Programs, delay: Duration) -> netlink::Result<()> {
        // After an error, all links are read again.
        let changed = std::mem::take(&mut self.changed);
        if !changed.is_empty() {
            self.read_links(&changed)?;
        }
        let now = Instant::now();
        let mut due = self
            .links
            .values_mut()
            .filter(|known| known.due.is_some_and(|due| due <= now))
            .peekable();
        if due.peek().is_some() {
            let qdiscs = self
                .route
                .qdiscs()?
                .into_iter()
                .into_group_map_by(|qdisc| qdisc.link);
            for known in due {
                let own = qdiscs.get(&known.link.index).map_or(&[][..], Vec::as_slice);
                let requests = known.plan(&mut self.route, programs, own, delay)?;
                match self.route.execute(requests) {
                    // The link has just been deleted, and its event follows.
                    Err(_) if self.route.link_by_index(known.link.index)?.is_none() => {}
                    outcome => outcome?,
                }
            }
        }
        self.changed = ChangedLinks::NONE;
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
    pub fn remove(&mut self) -> netlink::Result<()> {
        self.links.clear();
        self.changed = ChangedLinks::All;
        remove(&mut self.route, &self.bridge_name).map(drop)
    }

    /// Reads the changed links, and makes those that need the filters due.
    fn read_links(&mut self, changed: &ChangedLinks) -> netlink::Result<()> {
        let bridge = self
            .route
            .link(&self.bridge_name)?
            .map(|bridge| bridge.index);
        let links = changed.read(&mut self.route)?;
        let mut former: BTreeMap<_, _> = self
            .links
            .extract_if(.., |index, _| changed.contains(*index))
            .collect();
        let now = Instant::now();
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
                let filters = filters_of(&mut self.route, link.index)?;
                self.route
                    .execute_ignoring(deletions(&filters), netlink::Error::is_not_found)?;
            }
        }
        Ok(())
    }
}

impl KnownLink {
    /// The requests that give the link the filters that it can have beside its `qdiscs`.
    fn plan(
        &mut self,
        route: &mut Handle,
        programs: &Programs,
        qdiscs: &[Qdisc],
        delay: Duration,
    ) -> netlink::Result<Vec<Request>> {
        let index = self.link.index;
        let is_bridge = self.link.bridge.is_some();
        let qdisc = qdiscs.iter().find_map(|qdisc| qdisc.for_filters);
        let is_ours = self
            .link
            .alias
            .as_ref()
            .is_some_and(|alias| alias.starts_with("heddle"));
        // The bridge's egress is where the host's packets enter it.
        let mut wanted = if is_bridge {
            vec![
                (Direction::Ingress, &programs.check),
                (Direction::Egress, &programs.tag),
            ]
        } else {
            vec![
                (Direction::Ingress, &programs.tag),
                (Direction::Egress, &programs.check),
            ]
        };
        self.due = None;
        if qdisc == Some(FilterQdisc::Ingress) {
            self.obstacle = Some("has an ingress qdisc, as for a bandwidth limit");
            wanted.clear();
        } else if qdisc.is_none() && !is_bridge && !is_ours {
            wanted.clear();
        } else if is_bridge && qdiscs.iter().any(|qdisc| qdisc.for_filters.is_none()) {
            self.obstacle = Some("has a queue, which could classify packets by their mark");
            wanted.pop();
        }
        let mut own = filters_of(route, index)?;
        if !own.iter().all(is_own_filter) {
            self.obstacle.get_or_insert(
                "has another program's filter, whose verdict skips ours unless it is \"continue\"",
            );
        }
        own.retain(is_gate);
        if own.len() == wanted.len() && self.has_programs {
            return Ok(Vec::new());
        }
        let start = self.first_seen + if qdisc.is_some() { delay } else { QDISC_DELAY };
        if !is_bridge && own.is_empty() && Instant::now() < start {
            self.due = Some(start);
            return Ok(Vec::new());
        }
        self.has_programs = true;
        let mut requests = Vec::new();
        if own.len() > wanted.len() {
            requests.extend(deletions(&own));
        }
        if qdisc.is_none() && !wanted.is_empty() {
            requests.push(tc::add_clsact_qdisc(index));
        }
        for (direction, program) in wanted {
            let filter = ProgramFilter {
                link: index,
                direction,
                priority: PRIORITY,
                handle: GATE_FILTER,
                program: program.as_fd(),
            };
            requests.push(filter.replace());
        }
        Ok(requests)
    }
}

/// Whether this is the bridge, or a port that leads to a pod.
fn needs_filters(link: &Link, bridge: u32) -> bool {
    link.index == bridge || leads_to_pod(link, bridge)
}

fn is_gate(filter: &Filter) -> bool {
    filter.handle() == GATE_FILTER
}

fn filters_of(route: &mut Handle, link: u32) -> netlink::Result<Vec<Filter>> {
    let mut filters = route.clsact_filters(link, Direction::Ingress)?;
    filters.extend(route.clsact_filters(link, Direction::Egress)?);
    Ok(filters)
}

fn deletions(filters: &[Filter]) -> Vec<Request> {
    filters
        .iter()
        .filter(|filter| is_gate(filter))
        .map(Filter::delete)
        .collect()
}

/// Whether the bridge has a filter of the gate.
pub fn exist(route: &mut Handle, bridge: &str) -> netlink::Result<bool> {
    let Some(bridge) = route.link(bridge)? else {
        return Ok(false);
    };
    Ok(filters_of(route, bridge.index)?.iter().any(is_gate))
}

/// Removes the filters, and returns whether there were any.
pub fn remove(route: &mut Handle, bridge: &str) -> netlink::Result<bool> {
    let Some(Link { index: bridge, .. }) = route.link(bridge)? else {
        return Ok(false);
    };
    let mut has_removed = false;
    for link in route
        .links()?
        .iter()
        .filter(|link| needs_filters(link, bridge))
    {
        let filters = filters_of(route, link.index)?;
        if !filters.iter().any(is_gate) {
            continue;
        }
        has_removed = true;
        // Release 0.7.0 has no fast path beside any queueing discipline on the bridge.
        if link.index == bridge && filters.iter().all(is_gate) {
            route.delete_clsact_qdisc(bridge)?;
        } else {
            route.execute_ignoring(deletions(&filters), netlink::Error::is_not_found)?;
        }
    }
    Ok(has_removed)
}
