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
        // Two CIDRs are disjoint or nested.
        ranges.dedup_by(|next, previous| previous.contains(next.first()));
        Self(ranges)
    }

    /// The last address of the range that contains `address`.
    pub fn end_of(&self, address: IpAddr) -> Option<IpAddr> {
        let range = self
            .0
            .get(self.0.partition_point(|range| range.last() < address))?;
        range.contains(address).then(|| range.last())
    }

    /// The addresses of `range` that are not reserved.
    fn others_in<'a>(&'a self, range: &'a AddressRange) -> impl Iterator<Item = IpAddr> {
        let next = |address: &IpAddr| range.after(self.end_of(*address).unwrap_or(*address));
        iter::successors(Some(range.first()), next)
            .filter(|address| self.end_of(*address).is_none())
    }
}

type Cursor<'a> = Peekable<Box<dyn Iterator<Item = IpAddr> + 'a>>;

/// A cursor for each pool and family. It never moves back, because no address becomes free during a plan.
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

    /// The first address that is neither reserved nor taken.
    pub fn first(
        &mut self,
        pool: &'a Pool,
        family: IpFamily,
        is_taken: impl Fn(IpAddr) -> bool,
    ) -> Option<IpAddr> {
        let reserved = self.reserved;
        let cursor = self.cursors.entry((&pool.name, family)).or_insert_with(|| {
            let all = move || {
                let ranges = pool
                    .addresses
                    .iter()
                    .filter(move |range| IpFamily::of(range.first()) == family);
                ranges.flat_map(move |range| reserved.others_in(range))
            };
            let ordered: Box<dyn Iterator<Item = IpAddr>> = Box::new(
                all()
                    .filter(|address| !is_at_boundary(address))
                    .chain(all().filter(is_at_boundary)),
            );
            ordered.peekable()
        });
        while cursor.next_if(|address| is_taken(*address)).is_some() {}
        cursor.peek().copied()
    }
}

/// Whether it is the network or broadcast address of a /24, or the anycast address of the routers of a /64 (RFC 4291, section 2.6.1).
/// They do not work in a segment of that size, so they are used last.
fn is_at_boundary(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => matches!(address.octets(), [.., 0 | 255]),
        IpAddr::V6(address) => matches!(address.segments(), [.., 0, 0, 0, 0]),
    }
}
