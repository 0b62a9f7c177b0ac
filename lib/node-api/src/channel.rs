//! The UDP datagrams that daemons and commands send to a daemon's `probe_port`. Each begins with
//! the magic number of its [`Kind`].

pub mod key_query;
pub mod path_query;
pub mod probe;
pub mod summary;

/// Length of the magic number and an id in bytes. No datagram is shorter.
pub const HEADER_LENGTH: usize = 12;
/// The length in bytes of the largest message that fits into the minimum MTU of IPv6. Only probes
/// are longer.
pub const MAX_MESSAGE: usize = 1232;

/// The kinds of datagrams. Released versions use these magic numbers, so they must not change. A
/// daemon ignores magic numbers that it does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A probe. An id (8 bytes), a byte that announces a change of the sender's addresses, and
    /// zeros follow.
    ProbeRequest,
    /// The reply to a probe. The remaining bytes are copied from the request.
    ProbeReply,
    /// A probe without a reply. Zeros follow.
    OneWayProbe,
    /// Tests whether a direct path carries packets with pod addresses. An id and a byte that marks
    /// a reply follow.
    DirectTest,
    /// An id, a [`path_query::PathQuery`] and zeros follow.
    PathQuery,
    /// The id of the query and a [`path_query::PathReply`] follow.
    PathReply,
    /// An id and zeros follow.
    SummaryQuery,
    /// The id of the query and a [`summary::Summary`] in JSON follow.
    SummaryReply,
    /// The addresses of new pods, for NetworkPolicies. A signature and the signed content follow.
    PodAddresses,
    /// The multicast groups of a node's pods.
    Groups,
    /// Name replication. The `names` crate defines the format.
    Names,
    /// Tests a lane between two transit addresses. An unused id, the sender's state and zeros
    /// follow.
    LaneProbe,
    /// The reply to a [`Kind::LaneProbe`], with the same format and length.
    LaneReply,
    /// The reply to a [`key_query`]. The magic number is followed by the query's id, and then by a
    /// byte that is 1 if the sender knows the key.
    KeyReply,
}

impl Kind {
    const ALL: [Self; 14] = [
        Self::ProbeRequest,
        Self::ProbeReply,
        Self::OneWayProbe,
        Self::DirectTest,
        Self::PathQuery,
        Self::PathReply,
        Self::SummaryQuery,
        Self::SummaryReply,
        Self::PodAddresses,
        Self::Groups,
        Self::Names,
        Self::LaneProbe,
        Self::LaneReply,
        Self::KeyReply,
    ];

    /// The kind of a datagram. `None` if the datagram is too short, or has an unknown magic number.
    pub fn of(datagram: &[u8]) -> Option<Self> {
        let header = datagram.get(..HEADER_LENGTH)?;
        Self::ALL
            .into_iter()
            .find(|kind| header.starts_with(kind.magic()))
    }

    pub const fn magic(self) -> &'static [u8; 4] {
        match self {
            Self::ProbeRequest => b"hdl?",
            Self::ProbeReply => b"hdl!",
            Self::OneWayProbe => b"hdl>",
            Self::DirectTest => b"hdl=",
            Self::PathQuery => b"hdl:",
            Self::PathReply => b"hdl;",
            Self::SummaryQuery => b"hdl%",
            Self::SummaryReply => b"hdl&",
            Self::PodAddresses => b"hdl+",
            Self::Groups => b"hdl*",
            Self::Names => feature_types::names::MAGIC,
            Self::LaneProbe => b"hdl(",
            Self::LaneReply => b"hdl)",
            Self::KeyReply => b"hdlk",
        }
    }

    /// The start of a datagram. The wire format is the magic number, and the id in network byte
    /// order.
    pub fn header(self, id: u64) -> Vec<u8> {
        [&self.magic()[..], &id.to_be_bytes()].concat()
    }

    /// Splits a datagram into its id and payload. `None` if it is of a different kind.
    pub fn split(self, datagram: &[u8]) -> Option<(u64, &[u8])> {
        let (id, rest) = datagram.strip_prefix(self.magic())?.split_first_chunk()?;
        Some((u64::from_be_bytes(*id), rest))
    }
}

const _: () = assert!(feature_types::names::MAX_DATAGRAM == MAX_MESSAGE);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_magic_numbers_keep_their_kinds() {
        for (kind, last) in Kind::ALL.into_iter().zip("?!>=:;%&+*n()k".chars()) {
            let datagram = format!("hdl{last}12345678");
            assert_eq!(Kind::of(datagram.as_bytes()), Some(kind));
            assert_eq!(Kind::of(&datagram.as_bytes()[..HEADER_LENGTH - 1]), None);
        }
        assert_eq!(Kind::of(b"hdl~12345678"), None);
    }
}
