//! Copies the grants to a new list's electors. Before an elector grants anything, it needs the
//! grants from a majority of the previous list, or from one new elector that already has them.
//!
//! The new elector requests grants from all previous and new electors, one [`Page`] at a time
//! ([`Handover::tick`], [`Handover::add_page`]), and they answer using [`page`].
//! [`Handover::result`] decides when the copies are sufficient.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::{ElectorList, Page, Request};
use crate::claim::Grant;
use crate::encoding::encoded_size;
use crate::limits::MAX_PAYLOAD;

const REPEAT_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the remaining previous electors once a majority has answered. Their copies
/// reveal which grants never had a majority.
const PATIENCE: Duration = Duration::from_secs(1);
/// If the copies are still insufficient after this long, they are requested again, since their
/// senders may have more by then.
const REFRESH_INTERVAL: Duration = Duration::from_secs(4);
/// Limit on the grants accepted from one elector. Further pages are ignored.
const MAX_GRANTS: usize = 1 << 20;
/// Payload bytes reserved for the message that wraps a page's grants.
const PAGE_OVERHEAD: usize = 64;

/// The grants that one elector has sent so far.
#[derive(Debug)]
struct GrantCopy {
    /// Name of the elector.
    node: String,
    /// The lowest [`Page::serves`] among the pages received.
    serves: u64,
    /// First slot of the next page; `None` if the copy is complete.
    next: Option<u32>,
    grants: Vec<Grant>,
}

impl GrantCopy {
    fn is_complete(&self) -> bool {
        self.next.is_none()
    }
}

/// Collects the grants for a new elector.
#[derive(Debug)]
pub struct Handover {
    list: ElectorList,
    copies: BTreeMap<SocketAddr, GrantCopy>,
    last_progress: Duration,
    due: Duration,
}

impl Handover {
    pub fn new(list: ElectorList, now: Duration) -> Self {
        Self {
            list,
            copies: BTreeMap::new(),
            last_progress: now,
            due: now,
        }
    }

    pub fn next_tick(&self) -> Duration {
        self.due
    }

    /// Returns the requests that are due: one next-page request for each elector whose copy is
    /// incomplete.
    pub fn tick(&mut self, now: Duration) -> Vec<(SocketAddr, Request)> {
        if now < self.due {
            return Vec::new();
        }
        self.due = now + REPEAT_INTERVAL;
        if now > self.last_progress + REFRESH_INTERVAL {
            // The complete copies were not sufficient, so they are requested again.
            self.copies.retain(|_, copy| !copy.is_complete());
        }
        let mut requests = Vec::new();
        for address in self.sources() {
            let next_slot = match self.copies.get(&address) {
                Some(copy) => copy.next,
                None => Some(0),
            };
            if let Some(from) = next_slot {
                requests.push((address, Request::Grants(from)));
            }
        }
        requests
    }

    /// The seats to request grants from: all seats in the previous and the new list.
    fn sources(&self) -> BTreeSet<SocketAddr> {
        let list = &self.list;
        let sources = list.previous.iter().chain(&list.addresses);
        sources.copied().collect()
    }

    /// Adds a page that `node` sent as the elector at `address`. Returns the request for the next
    /// page, if any.
    pub fn add_page(
        &mut self,
        address: SocketAddr,
        node: &str,
        page: Page,
        now: Duration,
    ) -> Option<Request> {
        if !self.sources().contains(&address) {
            return None;
        }
        let copy = self.copies.entry(address).or_insert_with(|| GrantCopy {
            node: node.to_owned(),
            serves: page.serves,
            next: Some(0),
            grants: Vec::new(),
        });
        // Requests are retried, so a page can arrive twice. A page that doesn't advance would be
        // requested forever.
        let is_expected = copy.next == Some(page.from);
        let advances = page.next.is_none_or(|next| next > page.from);
        if !is_expected || !advances || copy.grants.len() > MAX_GRANTS {
            return None;
        }
        // If the sender completed its own handover between two pages, the earlier pages lack the
        // grants that it received in that handover.
        copy.serves = copy.serves.min(page.serves);
        copy.next = page.next;
        copy.grants.extend(page.grants);
        self.last_progress = now;
        page.next.map(Request::Grants)
    }

    /// Returns the grants that an owner may be relying on, once the copies are sufficient. There
    /// may be several grants for one slot.
    pub fn result(&self, now: Duration) -> Option<Vec<Grant>> {
        // An elector that serves the new list has completed its own handover.
        let mut copies = self.copies.values();
        match copies.find(|copy| copy.is_complete() && copy.serves == self.list.number) {
            Some(copy) => Some(copy.grants.clone()),
            None => self.grants_of_previous_majority(now),
        }
    }

    /// Returns the previous electors' grants once a majority has sent complete copies and the rest
    /// have had time to do so.
    fn grants_of_previous_majority(&self, now: Duration) -> Option<Vec<Grant>> {
        let previous = &self.list.previous;
        // Keyed by name, so that an elector with two addresses counts once.
        let by_node: BTreeMap<&str, &GrantCopy> = self
            .copies
            .iter()
            .filter(|(address, copy)| copy.is_complete() && previous.contains(address))
            .map(|(_, copy)| (copy.node.as_str(), copy))
            .collect();
        let majority = previous.len() / 2 + 1;
        let is_waiting = by_node.len() < previous.len() && now < self.last_progress + PATIENCE;
        if by_node.len() < majority || is_waiting {
            return None;
        }
        // An elector that never served the previous list granted nothing under it, and doesn't have
        // the older grants either.
        let has_served = |copy: &&GrantCopy| copy.serves.saturating_add(1) == self.list.number;
        let served: Vec<&GrantCopy> = by_node.into_values().filter(has_served).collect();
        if served.is_empty() {
            return None;
        }
        // A grant held by a majority can be missing from at most a minority of the electors.
        Some(possibly_valid(&served, previous.len() - majority))
    }
}

/// Merges the copies' grants, dropping any grant that is missing from more than `tolerated` copies
/// and therefore can't have a majority.
fn possibly_valid(copies: &[&GrantCopy], tolerated: usize) -> Vec<Grant> {
    let slot_and_owner = |grant: &Grant| (grant.slot, grant.instance);
    // For each grant, the indexes of the copies that have it.
    let mut occurrences: BTreeMap<(u32, u64), BTreeSet<usize>> = BTreeMap::new();
    for (index, copy) in copies.iter().enumerate() {
        for grant in &copy.grants {
            occurrences
                .entry(slot_and_owner(grant))
                .or_default()
                .insert(index);
        }
    }
    occurrences.retain(|_, indexes| copies.len() - indexes.len() <= tolerated);
    copies
        .iter()
        .flat_map(|copy| &copy.grants)
        .filter(|grant| occurrences.contains_key(&slot_and_owner(grant)))
        .cloned()
        .collect()
}

/// Builds a page with as many grants as fit in a datagram, starting at slot `from`. A slot's grants
/// are never split across pages.
pub fn page<'a>(grants: impl Iterator<Item = &'a Grant>, serves: u64, from: u32) -> Page {
    let mut rest: Vec<&Grant> = grants.filter(|grant| grant.slot >= from).collect();
    rest.sort_by_key(|grant| grant.slot);
    let mut page = Page {
        serves,
        from,
        next: None,
        grants: Vec::new(),
    };
    let mut size = PAGE_OVERHEAD;
    for of_slot in rest.chunk_by(|a, b| a.slot == b.slot) {
        size += encoded_size(of_slot);
        // Each `Grant::is_kept` takes a byte after the message.
        size += of_slot.len();
        if size > MAX_PAYLOAD && !page.grants.is_empty() {
            page.next = of_slot.first().map(|grant| grant.slot);
            break;
        }
        page.grants.extend(of_slot.iter().copied().cloned());
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signature::PublicKey;

    fn address(node: u8) -> SocketAddr {
        ([10, 0, 0, node], 1).into()
    }

    fn grant(slot: u32, instance: u64) -> Grant {
        Grant {
            slot,
            owner: format!("node-{instance}"),
            instance,
            session: u64::MAX,
            attempt: 1,
            key: PublicKey::default(),
            is_kept: false,
        }
    }

    /// A handover from electors 1, 2 and 3 to elector 4.
    fn handover() -> Handover {
        let list = ElectorList {
            number: 2,
            addresses: vec![address(4)],
            previous: [1, 2, 3].map(address).into(),
            ..ElectorList::default()
        };
        Handover::new(list, Duration::ZERO)
    }

    fn copy(handover: &mut Handover, node: u8, serves: u64, grants: &[Grant]) {
        let mut request = Some(Request::Grants(0));
        while let Some(Request::Grants(from)) = request {
            let page = page(grants.iter(), serves, from);
            assert!(postcard::to_allocvec(&page).unwrap().len() < MAX_PAYLOAD - 32);
            request = handover.add_page(address(node), &node.to_string(), page, Duration::ZERO);
        }
    }

    #[test]
    fn thousand_grants_are_copied_in_pages() {
        let grants: Vec<Grant> = (0..1000).map(|slot| grant(slot, slot.into())).collect();
        let mut handover = handover();
        copy(&mut handover, 1, 1, &grants);
        assert_eq!(handover.result(PATIENCE), None);
        // Electors 2 and 3 never had the grants of list 1, so their absence means nothing.
        copy(&mut handover, 2, 0, &[]);
        copy(&mut handover, 3, 0, &[]);
        assert_eq!(handover.result(Duration::ZERO), Some(grants));
    }

    #[test]
    fn conflict_is_resolved_by_the_third_copy() {
        let mut handover = handover();
        copy(&mut handover, 1, 1, &[grant(5, 1)]);
        copy(&mut handover, 2, 1, &[grant(5, 2)]);
        assert_eq!(handover.result(Duration::ZERO), None);
        let both = vec![grant(5, 1), grant(5, 2)];
        assert_eq!(handover.result(PATIENCE), Some(both));
        copy(&mut handover, 3, 1, &[grant(5, 2)]);
        assert_eq!(handover.result(Duration::ZERO), Some(vec![grant(5, 2); 2]));
    }
}
