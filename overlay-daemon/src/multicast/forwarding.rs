//! Programs which peers the VXLAN device sends each group to.
//!
//! The kernel uses the group's MDB entries, falling back to the unspecified group's. Link-local
//! groups, and all groups before Linux 6.4, use the FDB entries for the all-zero MAC
//! (`vxlan_mdb_entry_skb_get`, drivers/net/vxlan/vxlan_mdb.c).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use itertools::iproduct;
use netlink::link::MdbEntry;
use netlink::{FdbEntry, Handle, Mac};

use super::message::Interest;
use super::port::MulticastPort;

/// The unspecified groups of IPv4 and IPv6, whose entries apply to all groups without entries of
/// their own.
const OTHER_GROUPS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    IpAddr::V6(Ipv6Addr::UNSPECIFIED),
];
/// With more MDB entries than this, all groups are sent to all peers.
const MAX_ENTRIES: usize = 65_536;

/// What each peer wants, by its underlay address.
pub(super) type Interests = BTreeMap<IpAddr, Interest>;

/// Which peers get a group that is not link-local.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Delivery {
    /// Only the peers with a listener.
    #[default]
    Listeners,
    /// All peers, because the kernel has no MDB for VXLAN.
    AllWithoutMdb,
    /// All peers, because of [`MAX_ENTRIES`].
    AllAboveLimit,
}

/// The VXLAN device's FDB and MDB entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Forwarding {
    /// The destinations of the all-zero MAC.
    peers: BTreeSet<IpAddr>,
    /// The MDB entries, as (group, destination) pairs.
    groups: BTreeSet<(IpAddr, IpAddr)>,
}

impl Forwarding {
    /// Reads `dev`'s FDB and picks its entries out of `mdb`. Only entries with the peers' UDP port
    /// count.
    pub fn read(
        handle: &mut Handle,
        dev: u32,
        port: MulticastPort,
        mdb: &[MdbEntry],
    ) -> netlink::Result<Self> {
        let fdb = handle.fdb(dev)?.into_iter();
        let flooded =
            fdb.filter(|entry| entry.mac == Mac::default() && entry.port == port.peer_port);
        let own = mdb
            .iter()
            .filter(|entry| entry.dev == dev && entry.port == port.peer_port);
        Ok(Self {
            peers: flooded.map(|entry| entry.dst).collect(),
            groups: own
                .filter_map(|entry| Some((entry.group, entry.dst?)))
                .collect(),
        })
    }

    /// Reconstructs the interests from which a previous daemon wrote these entries.
    pub fn interests(&self) -> Interests {
        let without_groups = |peer: &IpAddr| (*peer, Interest::Groups(BTreeSet::new()));
        let mut interests: Interests = self.peers.iter().map(without_groups).collect();
        for (group, peer) in &self.groups {
            match interests.get_mut(peer) {
                Some(interest) if group.is_unspecified() => *interest = Interest::All,
                Some(Interest::Groups(groups)) => {
                    groups.insert(*group);
                }
                // The peer already wants all groups, or the destination is not a peer.
                _ => {}
            }
        }
        interests
    }

    /// Updates `dev`, whose current entries are `self`, to serve `interests`. Adds before it
    /// deletes, so that no listener loses a packet.
    pub fn update(
        &self,
        handle: &mut Handle,
        dev: u32,
        port: MulticastPort,
        interests: &Interests,
    ) -> netlink::Result<Delivery> {
        let fdb = |&dst: &IpAddr| FdbEntry {
            dev,
            mac: Mac::default(),
            dst,
            port: port.peer_port,
            via: None,
        };
        let mdb = |&(group, dst): &(IpAddr, IpAddr)| MdbEntry {
            dev,
            group,
            dst: Some(dst),
            port: port.peer_port,
        };
        let [unspecified_v4, unspecified_v6] = OTHER_GROUPS;
        // The kernel drops what is sent to the unspecified address of the device's family.
        let nowhere = IpFamily::of(port.local).choose(unspecified_v4, unspecified_v6);
        let (mut wanted, mut delivery) = Self::plan(interests, nowhere);
        if self.groups.is_empty() {
            // Probe for VXLAN MDB support with an entry that every plan includes.
            match handle.execute(vec![mdb(&(nowhere, nowhere)).replace()]) {
                Err(error) if error.is_unsupported() => {
                    wanted.groups.clear();
                    delivery = Delivery::AllWithoutMdb;
                }
                probed => probed?,
            }
        }
        let new_groups = wanted.groups.difference(&self.groups);
        let old_groups = self.groups.difference(&wanted.groups);
        let new_peers = wanted.peers.difference(&self.peers);
        let old_peers = self.peers.difference(&wanted.peers);
        let requests = new_groups
            .map(|entry| mdb(entry).replace())
            .chain(new_peers.map(|peer| fdb(peer).append()))
            .chain(old_groups.map(|entry| mdb(entry).delete()))
            .chain(old_peers.map(|peer| fdb(peer).delete()));
        handle.execute(requests.collect())?;
        Ok(delivery)
    }

    /// The entries for these interests. `nowhere` is the unspecified address, and the kernel drops
    /// what is sent to it. Without that entry, it would send groups without a listener to all
    /// peers.
    fn plan(interests: &Interests, nowhere: IpAddr) -> (Self, Delivery) {
        let mut groups = BTreeSet::new();
        let mut want_all = Vec::new();
        for (peer, interest) in interests {
            match interest {
                Interest::Groups(wanted) => {
                    groups.extend(wanted.iter().map(|group| (*group, *peer)))
                }
                Interest::All => want_all.push(*peer),
            }
        }
        let peers: BTreeSet<_> = interests.keys().copied().collect();
        let known: BTreeSet<_> = groups.iter().map(|(group, _)| *group).collect();
        // A group with its own entries doesn't fall back to the unspecified group, so it needs an
        // entry for each peer that wants all groups.
        let entry_count = groups.len() + known.len() * want_all.len();
        let delivery = if entry_count > MAX_ENTRIES {
            groups = iproduct!(OTHER_GROUPS, peers.iter().copied()).collect();
            Delivery::AllAboveLimit
        } else {
            groups.extend(iproduct!(known.into_iter().chain(OTHER_GROUPS), want_all));
            Delivery::Listeners
        };
        groups.extend(OTHER_GROUPS.map(|group| (group, nowhere)));
        (Self { peers, groups }, delivery)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(n: u8) -> IpAddr {
        [192, 0, 2, n].into()
    }

    fn group(n: u32) -> IpAddr {
        Ipv4Addr::from(0xef00_0000 + n).into()
    }

    #[test]
    fn peer_that_wants_all_groups_is_added_to_each_groups_entries() {
        let interests = Interests::from([
            (peer(1), Interest::of([group(1)].into())),
            (peer(2), Interest::All),
            (peer(3), Interest::of([].into())),
        ]);
        let (plan, delivery) = Forwarding::plan(&interests, OTHER_GROUPS[0]);
        let listeners = plan.groups.iter().filter(|entry| entry.0 == group(1));
        assert!(listeners.map(|entry| entry.1).eq([peer(1), peer(2)]));
        assert_eq!(
            (plan.interests(), delivery),
            (interests, Delivery::Listeners)
        );
    }

    #[test]
    fn number_of_entries_is_limited() {
        let groups = Interest::of((0..300).map(group).collect());
        let interests = (0..250).map(|n| (peer(n), groups.clone())).collect();
        let (plan, delivery) = Forwarding::plan(&interests, OTHER_GROUPS[0]);
        assert_eq!(
            (plan.groups.len(), delivery),
            (2 * 251, Delivery::AllAboveLimit)
        );
    }
}
