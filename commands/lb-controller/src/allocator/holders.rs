//! The Services that have each address, and the conditions for sharing one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::IpFamily;
use k8s_client::Key;

use crate::problem::{AllocationProblem, Obstacle};
use crate::service::{Port, Request, Sharing};

/// The number of addresses with its sharing key that a Service tries before it takes a free one.
const MAX_CANDIDATES: usize = 16;

#[derive(Default)]
pub struct Holders<'a> {
    holdings: BTreeMap<IpAddr, Holding<'a>>,
    /// The addresses that a Service gives up, or has from another controller.
    blocked: BTreeMap<IpAddr, &'a Key>,
    by_sharing_key: BTreeMap<(&'a str, IpFamily), Vec<IpAddr>>,
}

struct Holding<'a> {
    first: &'a Key,
    /// The terms of the first holder.
    sharing: Option<&'a Sharing>,
    /// Those of all holders.
    ports: BTreeSet<&'a Port>,
}

impl<'a> Holders<'a> {
    pub fn add(&mut self, address: IpAddr, key: &'a Key, request: &'a Request) {
        let sharing = request.sharing.as_ref();
        let holding = self.holdings.entry(address).or_insert_with(|| {
            if let Some(sharing) = sharing {
                let group = (sharing.key.as_str(), IpFamily::of(address));
                self.by_sharing_key.entry(group).or_default().push(address);
            }
            Holding {
                first: key,
                sharing,
                ports: BTreeSet::new(),
            }
        });
        holding
            .ports
            .extend(sharing.iter().flat_map(|sharing| &sharing.ports));
    }

    /// Prevents new holders of an address.
    pub fn block(&mut self, address: IpAddr, key: &'a Key) {
        self.blocked.insert(address, key);
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.holdings.contains_key(&address) || self.blocked.contains_key(&address)
    }

    /// Addresses whose holders have the same sharing key.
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

    pub fn check_sharing(
        &self,
        address: IpAddr,
        request: &Request,
    ) -> Result<(), AllocationProblem> {
        let Some(holding) = self.holdings.get(&address) else {
            return Ok(());
        };
        holding.obstacle(request).map_or(Ok(()), |obstacle| {
            Err(in_use(address, holding.first, obstacle))
        })
    }

    pub fn check_unblocked(&self, address: IpAddr) -> Result<(), AllocationProblem> {
        self.blocked.get(&address).map_or(Ok(()), |key| {
            Err(in_use(address, key, Obstacle::Unavailable))
        })
    }
}

impl Holding<'_> {
    fn obstacle(&self, request: &Request) -> Option<Obstacle> {
        let both = self.sharing.zip(request.sharing.as_ref());
        let Some((held, new)) = both.filter(|(held, new)| held.key == new.key) else {
            return Some(Obstacle::Key);
        };
        // Services without a selector have unrelated endpoints.
        if held.local_selector != new.local_selector
            || new.local_selector.as_ref().is_some_and(BTreeMap::is_empty)
        {
            return Some(Obstacle::Policy);
        }
        let taken = new.ports.iter().find(|port| self.ports.contains(port))?;
        Some(Obstacle::Port(taken.port, taken.protocol.clone()))
    }
}

fn in_use(address: IpAddr, holder: &Key, obstacle: Obstacle) -> AllocationProblem {
    AllocationProblem::InUse {
        address,
        holder: holder.clone(),
        obstacle,
    }
}
