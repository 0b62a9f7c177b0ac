//! Summaries: `heddle cluster` on one node asks every other node's daemon for its state.
//!
//! Like [path queries](super::path_query), summary queries use the UDP port of the probes. The
//! daemon responds only to addresses of known nodes, and a response is never longer than its query.
//!
//! Later releases may add fields to a [`Summary`], because receivers ignore unknown fields. A new
//! field must be optional. Otherwise an old node's summary would fail to parse, and that node would
//! be reported as silent instead of with its version.

use serde::{Deserialize, Serialize};

use super::{HEADER_LENGTH, Kind};
use crate::status::{PeerState, Received, SharedSettings, Status};

/// Length of a query in bytes, which no response exceeds. It fits the minimum MTU of IPv6.
pub const MAX_LENGTH: usize = 1200;
/// The maximum length of a Kubernetes node name, plus its JSON quotes and comma.
const MAX_NAME_LENGTH: usize = 256;

/// The state of a node, as its daemon reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Summary {
    /// The daemon's version.
    pub version: String,
    /// Whether the node is ready.
    pub ready: bool,
    /// The number of the node's peers.
    pub peers: usize,
    /// The number of peers that respond to the node's probes.
    pub established: usize,
    /// The peers that are not established, as many as fit in the response.
    pub unreachable: Vec<String>,
    /// The node's first problem.
    pub problem: Option<String>,
    /// The peers whose packets do not reach the node.
    pub losses: Losses,
    /// The node's values for the settings that should be the same on all nodes. Omitted if the
    /// response had no space for them, or if the node's release is too old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<SharedSettings>,
}

/// The packets that do not arrive at a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Losses {
    /// IPv4 packets.
    pub ipv4: LossesByPeer,
    /// IPv6 packets.
    pub ipv6: LossesByPeer,
    /// The number of peers that are too new to have a result, counted once per address family.
    pub untested: usize,
    /// The number of peer names left out of the lists for lack of space.
    pub left_out: usize,
}

/// The peers whose packets do not arrive, for one address family.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LossesByPeer {
    /// All packets from these peers are lost.
    pub all: Vec<String>,
    /// Small packets from these peers arrive, but packets of the largest size that the path should
    /// carry are lost.
    pub large: Vec<String>,
}

pub fn query(id: u64) -> Vec<u8> {
    let mut bytes = Kind::SummaryQuery.header(id);
    bytes.resize(MAX_LENGTH, 0);
    bytes
}

/// The id of a query. `None` if the datagram is anything else.
pub fn query_id(bytes: &[u8]) -> Option<u64> {
    let (id, _) = Kind::SummaryQuery.split(bytes)?;
    (bytes.len() == MAX_LENGTH).then_some(id)
}

/// Builds a response datagram from an [encoded](Summary::encode) summary.
pub fn reply(id: u64, summary: &[u8]) -> Vec<u8> {
    [&Kind::SummaryReply.header(id), summary].concat()
}

impl Summary {
    pub fn of(status: &Status) -> Self {
        let peers = status.peers.iter();
        let others = peers.filter(|(_, peer)| peer.state != PeerState::Established);
        let unreachable: Vec<String> = others.map(|(name, _)| name.clone()).collect();
        Self {
            version: status.version.clone(),
            ready: status.ready,
            peers: status.peers.len(),
            established: status.peers.len() - unreachable.len(),
            unreachable,
            problem: status.problems.first().cloned(),
            losses: losses(status),
            settings: status.shared_settings.clone(),
        }
    }

    /// Encodes the summary for a response. If it is too long, drops the settings, then peer names,
    /// then the problem, until it fits.
    pub fn encode(&self) -> Vec<u8> {
        const MAX_CONTENT: usize = MAX_LENGTH - HEADER_LENGTH;
        let mut summary = self.clone();
        loop {
            // serde_json rejects only map keys that are not strings, and a summary has none.
            let encoded = serde_json::to_vec(&summary);
            debug_assert!(encoded.is_ok(), "{encoded:?}");
            let bytes = encoded.unwrap_or_default();
            if bytes.len() <= MAX_CONTENT {
                return bytes;
            }
            if summary.settings.take().is_some() {
                continue;
            }
            // At least this many names have to go. Removing them together saves a serialization for
            // each.
            let excess_names = (bytes.len() - MAX_CONTENT).div_ceil(MAX_NAME_LENGTH);
            for _ in 0..excess_names {
                let has_removed = summary.remove_name();
                if !has_removed {
                    summary.problem = None;
                }
            }
        }
    }

    /// Removes a name from the longest list. Returns whether there was one.
    fn remove_name(&mut self) -> bool {
        let losses = &mut self.losses;
        let lists = [
            &mut losses.ipv4.all,
            &mut losses.ipv4.large,
            &mut losses.ipv6.all,
            &mut losses.ipv6.large,
        ];
        if let Some(longest) = lists.into_iter().max_by_key(|names| names.len())
            && !longest.is_empty()
            && longest.len() >= self.unreachable.len()
        {
            longest.pop();
            losses.left_out += 1;
            return true;
        }
        // These names need no counter: `peers` and `established` show how many are missing.
        self.unreachable.pop().is_some()
    }

    /// The id and the content of a response. `None` if the datagram is anything else.
    pub fn decode(bytes: &[u8]) -> Option<(u64, Self)> {
        let (id, summary) = Kind::SummaryReply.split(bytes)?;
        Some((id, serde_json::from_slice(summary).ok()?))
    }
}

/// Groups the peers by which of their packets are lost.
fn losses(status: &Status) -> Losses {
    let mut losses = Losses::default();
    for (name, peer) in &status.peers {
        let families = [
            (peer.received_ipv4, &mut losses.ipv4),
            (peer.received_ipv6, &mut losses.ipv6),
        ];
        for (received, lost) in families {
            match received {
                Some(Received::None) => lost.all.push(name.clone()),
                Some(Received::Small) => lost.large.push(name.clone()),
                Some(Received::Untested) => losses.untested += 1,
                Some(Received::All) | None => {}
            }
        }
    }
    losses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_not_longer_than_queries() {
        let names: Vec<String> = (0..5000).map(|number| format!("node-{number}")).collect();
        let mut summary = Summary {
            version: "1.0.0".into(),
            peers: 5000,
            unreachable: names.clone(),
            problem: Some("no address".into()),
            ..Summary::default()
        };
        let decoded = transfer(&summary);
        assert_eq!((decoded.peers, &decoded.problem), (5000, &summary.problem));
        assert!(decoded.unreachable.len() > 50);

        let lost = LossesByPeer {
            all: names,
            large: Vec::new(),
        };
        summary.losses = Losses {
            ipv4: lost.clone(),
            ipv6: lost,
            ..Losses::default()
        };
        let decoded = transfer(&summary);
        let losses = decoded.losses;
        let listed = [&losses.ipv4, &losses.ipv6].map(|lost| lost.all.len());
        assert!(listed.iter().all(|count| *count > 20), "{listed:?}");
        assert_eq!(listed.iter().sum::<usize>() + losses.left_out, 10_000);
        assert!(decoded.unreachable.len() > 20);

        summary.problem = Some("x".repeat(5000));
        assert_eq!(transfer(&summary).problem, None);
        assert_eq!(Summary::decode(&query(7)), None);
    }

    #[test]
    fn oversized_summary_drops_settings_before_faults() {
        let mut summary = Summary {
            settings: Some([("direct_access".into(), "x".repeat(600))].into()),
            ..Summary::default()
        };
        assert_eq!(transfer(&summary), summary);
        summary.unreachable = vec!["n".repeat(200); 3];
        let decoded = transfer(&summary);
        assert_eq!((decoded.unreachable.len(), decoded.settings), (3, None));
    }

    fn transfer(summary: &Summary) -> Summary {
        let bytes = reply(7, &summary.encode());
        assert!(bytes.len() <= query(7).len());
        let (id, decoded) = Summary::decode(&bytes).expect("a response");
        assert_eq!(id, 7);
        decoded
    }

    #[test]
    fn summary_needs_no_settings_and_may_have_unknown_fields() {
        let lost = r#"{"all":[],"large":[]}"#;
        let losses =
            format!(r#"{{"ipv4":{lost},"ipv6":{lost},"untested":1,"left_out":0,"new":2}}"#);
        let bytes = format!(
            r#"hdl&12345678{{"version":"0","ready":true,"peers":0,"established":0,"unreachable":[],"losses":{losses},"new":[3]}}"#
        );
        let (_, summary) = Summary::decode(bytes.as_bytes()).expect("a response");
        assert_eq!((summary.losses.untested, summary.settings), (1, None));
    }
}
