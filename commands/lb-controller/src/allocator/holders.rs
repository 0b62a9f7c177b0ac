//! Tracks which Services hold each address, and when they may share one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::IpFamily;
use k8s_client::Key;

use crate::problem::{AllocationProblem, SharingConflict};
use crate::service::{Request, SharedPort, Sharing};

/// How many addresses with a matching sharing key a Service tries before taking a free one.
const MAX_CANDIDATES: usize = 16;

/// Which Services hold which addresses so far in this plan.
#[derive(Default)]
pub struct Holders<'a> {
    holdings: BTreeMap<IpAddr, Holding<'a>>,
    /// Addresses that a Service is giving up, or got from another controller.
    blocked: BTreeMap<IpAddr, &'a Key>,
    /// The held addresses, by the sharing key of their first holder.
    by_sharing_key: BTreeMap<(&'a str, IpFamily), Vec<IpAddr>>,
}

/// The Services that have one address.
struct Holding<'a> {
    /// The first Service to get the address. Error messages name this one.
    first: &'a Key,
    /// The first holder's sharing terms.
    sharing: Option<&'a Sharing>,
    /// The ports of all holders.
    ports: BTreeSet<&'a SharedPort>,
}

impl<'a> Holders<'a> {
    pub fn add(&mut self, address: IpAddr, key: &'a Key, request: &'a Request) {
        let sharing = request.sharing.as_ref();
        let is_first_holder = !self.holdings.contains_key(&address);
        let holding = self.holdings.entry(address).or_insert_with(|| Holding {
            first: key,
            sharing,
            ports: BTreeSet::new(),
        });
        let Some(sharing) = sharing else {
            return;
        };
        holding.ports.extend(&sharing.ports);
        if is_first_holder {
            let group = (sharing.key.as_str(), IpFamily::of(address));
            self.by_sharing_key.entry(group).or_default().push(address);
        }
    }

    /// Prevents new holders of an address.
    pub fn block(&mut self, address: IpAddr, key: &'a Key) {
        self.blocked.insert(address, key);
    }

    /// Whether an address is held or blocked.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.holdings.contains_key(&address) || self.blocked.contains_key(&address)
    }

    /// The first few addresses whose holders have the same sharing key as `request`.
    pub fn with_key_of(
        &self,
        request: &'a Request,
        family: IpFamily,
    ) -> impl Iterator<Item = IpAddr> {
        let group = request
            .sharing
            .as_ref()
            .and_then(|sharing| self.by_sharing_key.get(&(sharing.key.as_str(), family)));
        group.into_iter().flatten().copied().take(MAX_CANDIDATES)
    }

    /// Checks that an address has no holder, or that its holders can share it with `request`.
    pub fn check_sharing(
        &self,
        address: IpAddr,
        request: &Request,
    ) -> Result<(), AllocationProblem> {
        let Some(holding) = self.holdings.get(&address) else {
            return Ok(());
        };
        match holding.obstacle(request) {
            Some(obstacle) => Err(in_use(address, holding.first, obstacle)),
            None => Ok(()),
        }
    }

    pub fn check_unblocked(&self, address: IpAddr) -> Result<(), AllocationProblem> {
        match self.blocked.get(&address) {
            Some(holder) => Err(in_use(address, holder, SharingConflict::Unavailable)),
            None => Ok(()),
        }
    }
}

impl Holding<'_> {
    /// Why a Service with this request cannot join the holders; `None` if it can.
    fn obstacle(&self, request: &Request) -> Option<SharingConflict> {
        let (Some(held), Some(new)) = (self.sharing, &request.sharing) else {
            return Some(SharingConflict::Key);
        };
        if held.key != new.key {
            return Some(SharingConflict::Key);
        }
        // With `externalTrafficPolicy: Local`, both must have the same pods. Services without a
        // selector have unrelated endpoints.
        let is_local_without_selector = new.local_selector.as_ref().is_some_and(BTreeMap::is_empty);
        if held.local_selector != new.local_selector || is_local_without_selector {
            return Some(SharingConflict::Policy);
        }
        let taken = new.ports.iter().find(|port| self.ports.contains(port))?;
        Some(SharingConflict::Port(taken.port, taken.protocol.clone()))
    }
}

fn in_use(address: IpAddr, holder: &Key, obstacle: SharingConflict) -> AllocationProblem {
    AllocationProblem::InUse {
        address,
        holder: holder.clone(),
        obstacle,
    }
}
