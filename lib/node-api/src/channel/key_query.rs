//! Key queries: a node that replaces its WireGuard key asks its peers whether they have learned the
//! new key.
//!
//! A key query is a [summary query](super::summary) whose padding starts with the public key.

use super::{HEADER_LENGTH, Kind, summary};

/// What a peer's response says about the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Known,
    Unknown,
}

pub fn query(id: u64, key: &[u8; 32]) -> Vec<u8> {
    let mut bytes = summary::query(id);
    bytes[HEADER_LENGTH..][..key.len()].copy_from_slice(key);
    bytes
}

/// Extracts the public key from a key query. Returns `None` for any other datagram, including an
/// ordinary summary query.
pub fn queried_key(bytes: &[u8]) -> Option<[u8; 32]> {
    let (_, padding) = Kind::SummaryQuery.split(bytes)?;
    padding.first_chunk().copied().filter(|key| *key != [0; 32])
}

pub fn reply(id: u64, is_known: bool) -> Vec<u8> {
    [Kind::KeyReply.header(id), vec![is_known.into()]].concat()
}

/// Parses the response to a key query into the query's id and the answer. Returns `None` for any
/// other datagram.
pub fn answer(bytes: &[u8]) -> Option<(u64, Answer)> {
    match Kind::KeyReply.split(bytes)? {
        (id, [1, ..]) => Some((id, Answer::Known)),
        (id, _) => Some((id, Answer::Unknown)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_query_is_a_summary_query_with_a_key() {
        let bytes = query(7, &[1; 32]);
        assert_eq!(summary::query_id(&bytes), Some(7));
        assert_eq!(queried_key(&bytes), Some([1; 32]));
        assert_eq!(queried_key(&summary::query(7)), None);
        for (response, expected) in [
            (reply(7, true), Some((7, Answer::Known))),
            (reply(7, false), Some((7, Answer::Unknown))),
            (summary::reply(7, b"{}"), None),
            (bytes, None),
        ] {
            assert_eq!(answer(&response), expected);
        }
    }
}
