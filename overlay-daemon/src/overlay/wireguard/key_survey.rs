//! Asks the peers, through the overlay, whether they have learned this node's new WireGuard key.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use netlink::wireguard::PublicKey;
use node_api::channel::Kind;
use node_api::channel::key_query::{self, Answer};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::membership::Membership;
use crate::peers::{Channel, Datagram};

const REPEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Replies beyond this limit are dropped, and those peers are asked again.
const MAX_QUEUED_REPLIES: usize = 1024;

/// A peer that the survey asks. Only peers with a WireGuard key and a subnet are asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Respondent {
    pub name: String,
    pub key: PublicKey,
    address: SocketAddr,
}

pub(super) fn respondents(
    membership: &Membership,
    channel: &Channel,
    port: u16,
) -> Vec<Respondent> {
    let peers = membership.nodes.iter().filter_map(|node| {
        let mut addresses = node.pod_cidrs.iter().map(|cidr| cidr.network());
        let address = addresses.find(|ip| channel.overlay_address(*ip).is_some())?;
        Some(Respondent {
            name: node.name.clone(),
            key: node.tunnel_keys?.key(),
            address: SocketAddr::new(address, port),
        })
    });
    peers.collect()
}

/// Repeats the query until all `peers` have confirmed `key`, or `limit` has passed. Returns two
/// lists: the peers that have confirmed the key, and those that have not.
pub(super) async fn ask(
    channel: &Channel,
    peers: Vec<Respondent>,
    key: &PublicKey,
    limit: Duration,
) -> (Vec<Respondent>, Vec<Respondent>) {
    let mut replies = channel.register(&[Kind::KeyReply], MAX_QUEUED_REPLIES);
    let mut survey = Survey::new(peers);
    let end = Instant::now() + limit;
    while !survey.pending.is_empty() && Instant::now() < end {
        for (id, peer) in &survey.pending {
            let source = channel.overlay_address(peer.address.ip());
            channel
                .send(source, peer.address, &key_query::query(*id, key))
                .await;
        }
        survey.collect(&mut replies).await;
    }
    (survey.confirmed, survey.pending.into_values().collect())
}

struct Survey {
    /// The peers that have not confirmed yet, by query id. The ids are random, so a late reply to
    /// an earlier survey is ignored.
    pending: BTreeMap<u64, Respondent>,
    confirmed: Vec<Respondent>,
}

impl Survey {
    fn new(peers: Vec<Respondent>) -> Self {
        let first = u64::from(rand::random::<u32>()) << u32::BITS;
        Self {
            pending: (first..).zip(peers).collect(),
            confirmed: Vec::new(),
        }
    }

    /// Processes replies until it is time to repeat the queries, or all peers have confirmed.
    async fn collect(&mut self, replies: &mut mpsc::Receiver<Datagram>) {
        let end = Instant::now() + REPEAT_INTERVAL;
        while !self.pending.is_empty()
            && let Ok(Some(reply)) = timeout_at(end, replies.recv()).await
        {
            if let Some((id, Answer::Known)) = key_query::answer(&reply.bytes) {
                self.confirmed.extend(self.pending.remove(&id));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_peers_that_know_the_key_confirm_it() {
        let address = SocketAddr::from(([10, 32, 0, 0], 7947));
        let peers = ["informed", "cut-off", "silent"].map(|name| Respondent {
            name: name.into(),
            key: [0; 32],
            address,
        });
        let mut survey = Survey::new(peers.into());
        let ids = survey.pending.keys().copied().collect_vec();
        let (sender, mut replies) = mpsc::channel(4);
        for bytes in [
            key_query::reply(ids[0], true),
            key_query::reply(ids[1], false),
            key_query::reply(!ids[2], true),
        ] {
            let kind = Kind::of(&bytes).unwrap();
            let from = address;
            sender.try_send(Datagram { kind, from, bytes }).unwrap();
        }
        survey.collect(&mut replies).await;
        let confirmed = survey.confirmed.iter().map(|peer| &peer.name);
        assert_eq!(confirmed.collect_vec(), ["informed"]);
    }
}
