//! The body of the fuzz target for the probes of lanes.

use std::collections::BTreeSet;
use std::sync::Arc;

use gossip::{Lane, NodeId, transit};
use node_api::channel::Kind;
use node_api::config::Config;
use node_api::view::is_host;

use super::message::{LENGTH, LaneMessage};
use super::pair::ProbeSize;
use super::paths::{LaneProbe, PathChoices, Paths};
use crate::membership::sites::{Transit, TransitNode};

/// Feeds `bytes` in as a message from both a leading and a following peer. Asserts that no reply is
/// larger than the probe, and that the message can't introduce an unknown relay or an invalid
/// endpoint.
pub fn lanes(bytes: &[u8]) {
    let mut datagram = [&Kind::LaneProbe.header(0), bytes].concat();
    datagram.resize(LENGTH, 0);
    let Some(message) = LaneMessage::decode(&datagram) else {
        return;
    };
    let encoded = message.encode(Kind::LaneReply, LENGTH);
    assert_eq!(
        encoded.map(|bytes| LaneMessage::decode(&bytes)),
        Ok(Some(message))
    );
    let hidden = |id| TransitNode {
        id: NodeId(id),
        is_hidden: true,
    };
    let relay = NodeId(9);
    let transit = Transit {
        own: hidden(2),
        peers: [1, 3].map(|id| (id.to_string(), hidden(id))).into(),
        relays: [(relay, "relay".into())].into(),
        ..Transit::default()
    };
    let mut paths = Paths::new(&Config::default(), PathChoices::new());
    paths.set_nodes(&Arc::new(transit), &BTreeSet::new());
    for _ in 0..3 {
        for probe in paths.tick() {
            let probe = LaneProbe {
                message,
                size: ProbeSize::Small,
                lane: Lane::through(relay),
                ..probe
            };
            paths.record_reply(probe);
            let reply = paths.answer_probe(probe);
            let encoded = reply.map(|reply| reply.encode(Kind::LaneReply, LENGTH));
            assert!(matches!(encoded, Some(Ok(bytes)) if bytes.len() == LENGTH));
        }
    }
    for choice in paths.choices().values() {
        assert!(choice.detour.is_relayed && choice.detour.relay == Some(relay));
        assert!(choice.detour.endpoint.is_none_or(
            |endpoint| is_host(endpoint.ip()) && !transit::PREFIX.contains(endpoint.ip())
        ));
    }
}
