//! The datagram that tells a peer which groups this node's pods have joined. Each datagram carries
//! the complete list.
//!
//! ```text
//! "hdl*" | flags (1) | zeros (3) | number of IPv4 groups (2) | number of IPv6 groups (2)
//!        | IPv4 groups | IPv6 groups
//! ```

use std::collections::BTreeSet;
use std::net::IpAddr;

use base::IpFamily;
use node_api::channel::{Kind, MAX_MESSAGE};

const HEADER: usize = 12;
/// Maximum total size of a node's groups, in bytes.
const MAX_GROUP_BYTES: usize = 1200;
const _: () = assert!(HEADER + MAX_GROUP_BYTES <= MAX_MESSAGE);
const IPV4_BYTES: usize = 4;
const IPV6_BYTES: usize = 16;
// The bits of the flags.
const WANTS_REPLY: u8 = 1;
const ALL_GROUPS: u8 = 2;
/// The scope of IPv6 groups that is limited to one link (RFC 4291, section 2.7).
const LINK_LOCAL_SCOPE: u8 = 2;

/// The groups that a node wants to receive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Interest {
    Groups(BTreeSet<IpAddr>),
    /// The node has more groups than fit into a datagram.
    All,
}

impl Interest {
    /// The interest of a node with listeners for these groups.
    pub fn of(groups: BTreeSet<IpAddr>) -> Self {
        let length = |group: &IpAddr| IpFamily::of(*group).choose(IPV4_BYTES, IPV6_BYTES);
        if groups.iter().map(length).sum::<usize>() > MAX_GROUP_BYTES {
            Self::All
        } else {
            Self::Groups(groups)
        }
    }
}

/// Whether `group` is sent only to nodes with a listener. Link-local groups go to every node:
/// bridges don't snoop the IPv4 ones (RFC 4541, section 2.1.2), and every pod joins some IPv6 ones.
pub(super) fn is_published(group: IpAddr) -> bool {
    let is_link_local = match group {
        IpAddr::V4(v4) => v4.octets().starts_with(&[224, 0, 0]),
        IpAddr::V6(v6) => {
            let scope = v6.octets()[1] & 0x0f;
            scope <= LINK_LOCAL_SCOPE
        }
    };
    group.is_multicast() && !is_link_local
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupMessage {
    pub interest: Interest,
    /// Set until the sender has heard from the receiver since starting.
    pub wants_reply: bool,
}

impl GroupMessage {
    /// The datagram, in the wire format at the top of this file.
    pub fn encode(&self) -> Vec<u8> {
        let mut flags = if self.wants_reply { WANTS_REPLY } else { 0 };
        let mut v4 = Vec::new();
        let mut v6 = Vec::new();
        match &self.interest {
            Interest::All => flags |= ALL_GROUPS,
            Interest::Groups(groups) => {
                for group in groups {
                    match group {
                        IpAddr::V4(group) => v4.push(group.octets()),
                        IpAddr::V6(group) => v6.push(group.octets()),
                    }
                }
            }
        }
        // `Interest::of` keeps the counts far below the maximum.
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

    /// Returns `None` if the datagram is malformed or too long, or lists an address that is not a
    /// [published](is_published) group.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let rest = bytes.strip_prefix(Kind::Groups.magic())?;
        let (&[flags, _, _, _], rest) = rest.split_first_chunk::<4>()?;
        let (v4_count, rest) = rest.split_first_chunk::<2>()?;
        let (v6_count, group_bytes) = rest.split_first_chunk::<2>()?;
        let v4_length = IPV4_BYTES * usize::from(u16::from_be_bytes(*v4_count));
        let v6_length = IPV6_BYTES * usize::from(u16::from_be_bytes(*v6_count));
        let (v4, v6) = group_bytes.split_at_checked(v4_length)?;
        if group_bytes.len() > MAX_GROUP_BYTES || v6.len() != v6_length {
            return None;
        }
        let (v4, _) = v4.as_chunks::<IPV4_BYTES>();
        let (v6, _) = v6.as_chunks::<IPV6_BYTES>();
        let mut groups = BTreeSet::new();
        groups.extend(v4.iter().copied().map(IpAddr::from));
        groups.extend(v6.iter().copied().map(IpAddr::from));
        if !groups.iter().copied().all(is_published) {
            return None;
        }
        let interest = if flags & ALL_GROUPS == 0 {
            Interest::Groups(groups)
        } else {
            Interest::All
        };
        Some(Self {
            interest,
            wants_reply: flags & WANTS_REPLY != 0,
        })
    }
}

/// Fuzz target for a peer's datagram. Asserts that an accepted message fits the size limit and
/// survives a round trip.
#[cfg(any(test, feature = "fuzzing"))]
pub fn fuzz(bytes: &[u8]) {
    if let Some(message) = GroupMessage::decode(bytes) {
        let encoded = message.encode();
        assert!(encoded.len() <= MAX_MESSAGE);
        assert_eq!(GroupMessage::decode(&encoded), Some(message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(groups: impl IntoIterator<Item = IpAddr>) -> Option<Interest> {
        let message = GroupMessage {
            interest: Interest::Groups(groups.into_iter().collect()),
            wants_reply: true,
        };
        GroupMessage::decode(&message.encode()).map(|message| message.interest)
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
