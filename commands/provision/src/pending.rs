//! Describes the pairs that are still unencrypted at the end of a run.

use std::collections::BTreeMap;

use host_facts::Facts;
use itertools::Itertools;
use node_api::status::PendingEncryption;

/// The maximum number of pairs that the message lists for each cause.
const LISTED_PAIRS: usize = 5;

/// Builds a message that lists each unencrypted pair once, grouped by the likely cause.
pub fn describe<'a>(hosts: impl Iterator<Item = &'a Facts>) -> String {
    let mut causes = BTreeMap::new();
    for facts in hosts {
        let daemon = facts.daemon.iter();
        for (peer, step) in daemon.flat_map(|daemon| &daemon.pending_encryption) {
            let own = &facts.node;
            let pair = format!("{} and {}", own.min(peer), own.max(peer));
            let cause = cause(own, peer, *step);
            // Both nodes may report the pair. Prefer the report of the node that lacks a key,
            // because only that node knows why.
            if *step == PendingEncryption::OwnKey || !causes.contains_key(&pair) {
                causes.insert(pair, cause);
            }
        }
    }
    if causes.is_empty() {
        return "it is not ready: fix what `heddle doctor` has found".to_owned();
    }
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (pair, cause) in causes {
        groups.entry(cause).or_default().push(pair);
    }
    let sentence = |(cause, pairs)| {
        let pairs = base::short_list(pairs, LISTED_PAIRS);
        format!("the traffic between {pairs} is still unencrypted, because {cause}")
    };
    groups.into_iter().map(sentence).join("; ")
}

fn cause(own: &str, peer: &str, step: PendingEncryption) -> String {
    match step {
        PendingEncryption::OwnKey => {
            format!("{own} runs no WireGuard: run `sudo heddle doctor` on it")
        }
        PendingEncryption::PeerKey => format!(
            "{peer} has no WireGuard key: run `sudo heddle doctor` on it"
        ),
        PendingEncryption::Handshake => {
            "no handshake succeeds: allow the UDP port `wireguard_port` (7950 by default) between the hosts".to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use PendingEncryption::{Handshake, OwnKey, PeerKey};

    use host_facts::facts::Daemon;

    use super::*;

    fn host(node: &str, pending: &[(&str, PendingEncryption)]) -> Facts {
        let pending = pending.iter().map(|&(peer, step)| (peer.into(), step));
        Facts {
            node: node.into(),
            daemon: Some(Daemon {
                pending_encryption: pending.collect(),
                ..Daemon::default()
            }),
            ..Facts::default()
        }
    }

    #[test]
    fn each_pair_is_named_once_with_its_cause() {
        let hosts = [
            host("a", &[("b", Handshake), ("c", PeerKey), ("d", PeerKey)]),
            host("b", &[("a", Handshake), ("d", PeerKey)]),
            host("c", &[("a", OwnKey)]),
        ];
        let message = describe(hosts.iter());
        let expected = [
            "a and c is still unencrypted, because c runs no WireGuard",
            "a and d, b and d is still unencrypted, because d has no WireGuard key",
            "a and b is still unencrypted, because no handshake succeeds",
        ];
        assert_eq!(message.split("; ").count(), expected.len(), "{message}");
        for part in expected {
            assert!(message.contains(part), "{message}");
        }
    }
}
