//! An elector of a new list copies the grants before it grants: from a majority of the previous list, or from one elector of the new
//! list that has done so.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::{ElectorList, Page, Request};
use crate::claim::Grant;
use crate::limits::MAX_PAYLOAD;

/// Interval at which requests are repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the other previous electors after a majority. Their copies show which grants never had a majority.
const PATIENCE: Duration = Duration::from_secs(1);
/// If the copies are not sufficient for this time, they are requested again: their senders may have more by now.
const REFRESH_INTERVAL: Duration = Duration::from_secs(4);
/// More grants from one elector are ignored.
const MAX_GRANTS: usize = 1 << 20;

/// The pages of one elector.
#[derive(Debug)]
struct Pages {
    node: String,
    /// The lowest [`Page::serves`].
    serves: u64,
    next: Option<u32>,
    grants: Vec<Grant>,
}

/// See the module.
#[derive(Debug)]
pub struct Handover {
    list: ElectorList,
    copies: BTreeMap<SocketAddr, Pages>,
    last_progress: Duration,
    due: Duration,
}

impl Handover {
    /// Starts to collect the grants for `list`.
    pub fn new(list: ElectorList, now: Duration) -> Self {
        Self {
            list,
            copies: BTreeMap::new(),
            last_progress: now,
            due: now,
        }
    }

    /// When [`Handover::tick`] is due.
    pub fn next_tick(&self) -> Duration {
        self.due
    }

    /// The requests that are due.
    pub fn tick(&mut self, now: Duration) -> Vec<(SocketAddr, Request)> {
        if now < self.due {
            return Vec::new();
        }
        self.due = now + REPEAT_INTERVAL;
        if now > self.last_progress + REFRESH_INTERVAL {
            self.copies.retain(|_, copy| copy.next.is_some());
        }
        let request = |address: SocketAddr| {
            let from = self.copies.get(&address).map_or(Some(0), |copy| copy.next);
            Some((address, Request::Grants(from?)))
        };
        self.sources().into_iter().filter_map(request).collect()
    }

    fn sources(&self) -> BTreeSet<SocketAddr> {
        let list = &self.list;
        let sources = list.previous.iter().chain(&list.addresses);
        sources.copied().collect()
    }

    /// Adds a page that `node` has sent as the elector at `address`. Returns the request for the next one.
    pub fn received(
        &mut self,
        address: SocketAddr,
        node: &str,
        page: Page,
        now: Duration,
    ) -> Option<Request> {
        if !self.sources().contains(&address) {
            return None;
        }
        let copy = self.copies.entry(address).or_insert_with(|| Pages {
            node: node.to_owned(),
            serves: page.serves,
            next: Some(0),
            grants: Vec::new(),
        });
        let advances = page.next.is_none_or(|next| next > page.from);
        if copy.next != Some(page.from) || !advances || copy.grants.len() > MAX_GRANTS {
            return None;
        }
        (copy.serves, copy.next) = (copy.serves.min(page.serves), page.next);
        copy.grants.extend(page.grants);
        self.last_progress = now;
        page.next.map(Request::Grants)
    }

    /// The grants that an owner may rely on, as soon as the copies are sufficient. A slot can have several.
    pub fn result(&self, now: Duration) -> Option<Vec<Grant>> {
        let complete = || self.copies.iter().filter(|(_, copy)| copy.next.is_none());
        if let Some((_, copy)) = complete().find(|(_, copy)| copy.serves == self.list.number) {
            return Some(copy.grants.clone());
        }
        let previous = &self.list.previous;
        let by_node: BTreeMap<&str, &Pages> = complete()
            .filter(|(address, _)| previous.contains(address))
            .map(|(_, copy)| (copy.node.as_str(), copy))
            .collect();
        let majority = previous.len() / 2 + 1;
        let is_waiting = by_node.len() < previous.len() && now < self.last_progress + PATIENCE;
        if by_node.len() < majority || is_waiting {
            return None;
        }
        // The others have granted nothing under the previous list, and lack the grants from before it.
        let has_served = |copy: &&Pages| copy.serves.saturating_add(1) == self.list.number;
        let served: Vec<&Pages> = by_node.into_values().filter(has_served).collect();
        (!served.is_empty()).then(|| possibly_valid(&served, previous.len() - majority))
    }
}

/// Leaves out the grants that are missing in more than `tolerated` copies: no majority can have them.
fn possibly_valid(copies: &[&Pages], tolerated: usize) -> Vec<Grant> {
    let grants = || {
        let copies = copies.iter().enumerate();
        copies.flat_map(|(number, copy)| copy.grants.iter().map(move |grant| (number, grant)))
    };
    let mut holders: BTreeMap<(u32, u64), BTreeSet<usize>> = BTreeMap::new();
    for (number, grant) in grants() {
        let holders = holders.entry((grant.slot, grant.instance)).or_default();
        holders.insert(number);
    }
    holders.retain(|_, holders| copies.len() - holders.len() <= tolerated);
    grants()
        .filter(|(_, grant)| holders.contains_key(&(grant.slot, grant.instance)))
        .map(|(_, grant)| grant.clone())
        .collect()
}

/// As many grants from the slot `from` on as fit into a datagram. All grants of one slot are in the same page.
pub fn page<'a>(grants: impl Iterator<Item = &'a Grant>, serves: u64, from: u32) -> Page {
    let mut rest: Vec<&Grant> = grants.filter(|grant| grant.slot >= from).collect();
    rest.sort_by_key(|grant| grant.slot);
    let mut page = Page {
        serves,
        from,
        next: None,
        grants: Vec::new(),
    };
    let mut size = 64;
    for slot in rest.chunk_by(|a, b| a.slot == b.slot) {
        size += postcard::to_allocvec(slot).map_or(MAX_PAYLOAD, |bytes| bytes.len());
        // `Grant::is_kept` follows the message.
        size += slot.len();
        if size > MAX_PAYLOAD && !page.grants.is_empty() {
            page.next = slot.first().map(|grant| grant.slot);
            break;
        }
        page.grants.extend(slot.iter().copied().cloned());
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

    /// From the electors 1 to 3 to the elector 4.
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
            request = handover.received(address(node), &node.to_string(), page, Duration::ZERO);
        }
    }

    #[test]
    fn thousand_grants_are_copied_in_pages() {
        let grants: Vec<Grant> = (0..1000).map(|slot| grant(slot, slot.into())).collect();
        let mut handover = handover();
        copy(&mut handover, 1, 1, &grants);
        assert_eq!(handover.result(PATIENCE), None);
        // It never had the grants of list 1, so their absence means nothing.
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
