//! Finds unused addresses without enumerating a pool.

use std::collections::BTreeMap;
use std::iter::{self, Peekable};
use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::config::{AddressRange, Pool};

/// The addresses of Nodes and their pods: disjoint ranges in ascending order.
pub struct Reserved(Vec<AddressRange>);

impl Reserved {
    pub fn new(networks: impl IntoIterator<Item = IpNetwork>) -> Self {
        let mut ranges = networks
            .into_iter()
            .sorted_by_key(|network| (network.network(), network.prefix()))
            .map(AddressRange::from)
            .collect_vec();
        // Two CIDRs are disjoint or nested, and the outer one sorts first. This removes the inner
        // ones.
        ranges.dedup_by(|next, previous| previous.contains(next.first()));
        Self(ranges)
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.end_of(address).is_some()
    }

    /// The last address of the reserved range that contains `address`; `None` if the address is not
    /// reserved.
    fn end_of(&self, address: IpAddr) -> Option<IpAddr> {
        let index = self.0.partition_point(|range| range.last() < address);
        let range = self.0.get(index)?;
        range.contains(address).then(|| range.last())
    }

    /// The addresses of `range` that are not reserved. A reserved range is skipped in one step.
    fn unreserved_in<'a>(&'a self, range: &'a AddressRange) -> impl Iterator<Item = IpAddr> {
        let next = |address: &IpAddr| {
            let last_skipped = self.end_of(*address).unwrap_or(*address);
            range.after(last_skipped)
        };
        iter::successors(Some(range.first()), next).filter(|address| !self.contains(*address))
    }
}

/// The pool's addresses that haven't been skipped yet.
type Cursor<'a> = Peekable<Box<dyn Iterator<Item = IpAddr> + 'a>>;

/// A cursor for each pool and family. A cursor never moves back, because no address becomes free
/// during a plan.
pub struct FreeAddresses<'a> {
    reserved: &'a Reserved,
    cursors: BTreeMap<(&'a str, IpFamily), Cursor<'a>>,
}

impl<'a> FreeAddresses<'a> {
    pub fn new(reserved: &'a Reserved) -> Self {
        Self {
            reserved,
            cursors: BTreeMap::new(),
        }
    }

    /// Moves the cursor of a pool to its first address that is neither reserved nor taken, and
    /// returns that address. The cursor stays there until a later call finds the address taken.
    pub fn advance_to_free(
        &mut self,
        pool: &'a Pool,
        family: IpFamily,
        is_taken: impl Fn(IpAddr) -> bool,
    ) -> Option<IpAddr> {
        let reserved = self.reserved;
        let cursor = self
            .cursors
            .entry((&pool.name, family))
            .or_insert_with(|| new_cursor(reserved, pool, family));
        while let Some(&address) = cursor.peek() {
            if !is_taken(address) {
                return Some(address);
            }
            cursor.next();
        }
        None
    }
}

/// A cursor over a pool's unreserved addresses in one family. Boundary addresses come last.
fn new_cursor<'a>(reserved: &'a Reserved, pool: &'a Pool, family: IpFamily) -> Cursor<'a> {
    let unreserved = move || {
        pool.addresses
            .iter()
            .filter(move |range| IpFamily::of(range.first()) == family)
            .flat_map(move |range| reserved.unreserved_in(range))
    };
    let ordinary = unreserved().filter(|address| !is_at_boundary(address));
    let at_boundary = unreserved().filter(is_at_boundary);
    let ordered: Box<dyn Iterator<Item = IpAddr> + 'a> = Box::new(ordinary.chain(at_boundary));
    ordered.peekable()
}

/// Whether an address is the network or broadcast address of a /24, or the Subnet-Router anycast
/// address of a /64 (RFC 4291, section 2.6.1). These don't work in a segment of that size, so they
/// are used last.
fn is_at_boundary(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => matches!(address.octets(), [.., 0 | 255]),
        IpAddr::V6(address) => matches!(address.segments(), [.., 0, 0, 0, 0]),
    }
}
