//! The datagram with which a node tells a peer the groups of its pods. Each one has the complete list.
//!
//! ```text
//! "hdl*" | flags (1) | zeros (3) | number of IPv4 groups (2) | number of IPv6 groups (2) | IPv4 groups | IPv6 groups
//! ```

use std::collections::BTreeSet;
use std::net::IpAddr;

use node_api::channel::{Kind, MAX_MESSAGE};

const HEADER: usize = 12;
/// The bytes that all groups of a node may have together.
const MAX_GROUP_BYTES: usize = 1200;
const _: () = assert!(HEADER + MAX_GROUP_BYTES <= MAX_MESSAGE);
const WANTS_REPLY: u8 = 1;
const ALL_GROUPS: u8 = 2;
/// The scope of IPv6 groups that is limited to one link (RFC 4291, section 2.7).
const LINK_LOCAL_SCOPE: u8 = 2;

/// The groups that a node wants to receive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Interest {
    Groups(BTreeSet<IpAddr>),
    /// It has more groups than fit into a datagram.
    All,
}

impl Interest {
    pub fn of(groups: BTreeSet<IpAddr>) -> Self {
        let length = |group: &IpAddr| if group.is_ipv4() { 4 } else { 16 };
        if groups.iter().map(length).sum::<usize>() > MAX_GROUP_BYTES {
            Self::All
        } else {
            Self::Groups(groups)
        }
    }
}

/// Whether this is a group that is sent only to nodes with a listener. Link-local groups are sent to all: bridges do not snoop those of
/// IPv4 (RFC 4541, section 2.1.2), and each pod has some of IPv6.
pub(super) fn is_published(group: IpAddr) -> bool {
    group.is_multicast()
        && match group {
            IpAddr::V4(v4) => !v4.octets().starts_with(&[224, 0, 0]),
            IpAddr::V6(v6) => v6.octets()[1] & 0x0f > LINK_LOCAL_SCOPE,
        }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Message {
    pub interest: Interest,
    /// Whether the sender has had no message from the receiver since its start.
    pub wants_reply: bool,
}

impl Message {
    pub fn encode(&self) -> Vec<u8> {
        let mut flags = if self.wants_reply { WANTS_REPLY } else { 0 };
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        match &self.interest {
            Interest::All => flags |= ALL_GROUPS,
            Interest::Groups(groups) => groups.iter().for_each(|group| match group {
                IpAddr::V4(group) => v4.push(group.octets()),
                IpAddr::V6(group) => v6.push(group.octets()),
            }),
        }
        let count = |count| u16::try_from(count).unwrap_or(u16::MAX).to_be_bytes();
        let parts: [&[u8]; 6] = [
            Kind::Groups.magic(),
            &[flags, 0, 0, 0],
            &count(v4.len()),
            &count(v6.len()),
            v4.as_flattened(),
            v6.as_flattened(),
        ];
        parts.concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[flags, _, _, _, a, b, c, d], groups) = bytes
            .strip_prefix(Kind::Groups.magic())?
            .split_first_chunk::<8>()?;
        let count = |bytes| usize::from(u16::from_be_bytes(bytes));
        let (v4, v6) = groups.split_at_checked(4 * count([a, b]))?;
        if groups.len() > MAX_GROUP_BYTES || v6.len() != 16 * count([c, d]) {
            return None;
        }
        let v4 = v4.as_chunks::<4>().0.iter().copied().map(IpAddr::from);
        let v6 = v6.as_chunks::<16>().0.iter().copied().map(IpAddr::from);
        let groups: BTreeSet<_> = v4.chain(v6).collect();
        groups.iter().copied().all(is_published).then_some(Self {
            interest: if flags & ALL_GROUPS == 0 {
                Interest::Groups(groups)
            } else {
                Interest::All
            },
            wants_reply: flags & WANTS_REPLY != 0,
        })
    }
}

/// The groups of a peer: an accepted datagram is within the limit, and is encoded without a change of its meaning.
#[cfg(any(test, feature = "fuzzing"))]
pub fn fuzz(bytes: &[u8]) {
    if let Some(message) = Message::decode(bytes) {
        let encoded = message.encode();
        assert!(encoded.len() <= MAX_MESSAGE);
        assert_eq!(Message::decode(&encoded), Some(message));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn decoded(groups: impl IntoIterator<Item = IpAddr>) -> Option<Interest> {
        let message = Message {
            interest: Interest::Groups(groups.into_iter().collect()),
            wants_reply: true,
        };
        Message::decode(&message.encode()).map(|message| message.interest)
    }

    #[test]
    fn only_groups_beyond_the_link_are_accepted() {
        let groups = ["224.0.1.1", "ff05::2"].map(|group| group.parse().unwrap());
        assert_eq!(decoded(groups), Some(Interest::Groups(groups.into())));
        for other in ["224.0.0.251", "ff12::1", "10.0.0.1", "0.0.0.0", "::"] {
            assert_eq!(decoded([other.parse().unwrap()]), None, "{other}");
        }
    }

    #[test]
    fn node_with_too_many_groups_wants_all() {
        let groups = |count| (0..count).map(|n| IpAddr::from([0xff05, 0, 0, 0, 0, 0, 0, n]));
        assert_eq!(
            decoded(groups(75)),
            Some(Interest::of(groups(75).collect()))
        );
        assert_eq!(decoded(groups(76)), None);
        assert_eq!(Interest::of(groups(76).collect()), Interest::All);
    }
}
