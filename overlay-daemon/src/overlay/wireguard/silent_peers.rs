//! Makes WireGuard accept handshakes from a hidden node whose clock has jumped back, for example
//! after booting without a real-time clock.
//!
//! The kernel drops an initiation whose timestamp isn't later than the last one from that peer
//! (`latest_timestamp`, drivers/net/wireguard/noise.c). Other peers recover when we initiate a
//! handshake, but we can't dial a hidden one. Re-adding the peer makes the kernel forget the
//! timestamp. We only do that after the peer has missed a keepalive, so no packets are lost.
//!
//! A *suspect* is a hidden peer that doesn't answer probes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use netlink::Handle;
use netlink::wireguard::{self, DeviceConfig, PublicKey};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{debug, info};

use super::devices::KEEPALIVE_SECONDS;
use super::first_handshakes::renewal;
use super::tunnel_device::TunnelDevice;
use crate::core::State;
use crate::membership::{Membership, OwnNode};

const SILENCE: Duration = Duration::from_secs(KEEPALIVE_SECONDS as u64 + 5);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The observed peers by name.
type Suspects = BTreeMap<String, Suspect>;

#[derive(Clone, Debug)]
struct Suspect {
    key: PublicKey,
    /// The peer's received-bytes counter at the first observation, and the time of that
    /// observation.
    received: Option<(u64, Instant)>,
}

#[derive(Debug, PartialEq, Eq)]
enum Observation {
    /// The peer is sending, or has never completed a handshake and so has no timestamp to forget.
    Clear,
    /// The peer has been quiet, but not for long enough yet.
    Undecided,
    /// The peer has missed a keepalive.
    Silent,
}

/// Watches hidden peers that don't answer probes. No timer runs while they all answer.
pub(super) async fn run(state: State) -> Infallible {
    let mut membership = state.watch::<Membership>();
    let mut reachable = state.shared::<OwnNode>().reachable.subscribe();
    let mut suspects = Suspects::new();
    loop {
        if suspects.is_empty() {
            tokio::select! {
                Ok(()) = membership.changed() => {}
                Ok(()) = reachable.changed() => {}
                else => std::future::pending().await,
            }
        } else {
            sleep(CHECK_INTERVAL).await;
        }
        for (name, key) in hidden_peers(&membership.borrow_and_update()) {
            if !reachable.borrow().contains(name) {
                let received = None;
                suspects
                    .entry(name.clone())
                    .or_insert(Suspect { key, received });
            }
        }
        if suspects.is_empty() {
            continue;
        }
        // The check can block for seconds while the kernel is busy with other devices.
        let observed = suspects.clone();
        match spawn_blocking(move || renew_silent(observed)).await {
            Ok(Ok(remaining)) => suspects = remaining,
            Ok(Err(error)) => debug!(%error, "cannot check the silent peers of WireGuard"),
            Err(error) => debug!(%error, "the check of the silent peers was interrupted"),
        }
    }
}

/// Returns the hidden peers' names and keys. Returns nothing if this node is hidden too, because
/// two hidden nodes can both initiate through a relay.
fn hidden_peers(membership: &Membership) -> impl Iterator<Item = (&String, PublicKey)> {
    membership.nodes.iter().filter_map(|node| {
        let transit = membership.transit.as_ref()?;
        let is_hidden = transit.peers.get(&node.name)?.is_hidden;
        if !is_hidden || transit.own.is_hidden {
            return None;
        }
        Some((&node.name, node.tunnel_keys?.key()))
    })
}

/// Re-adds the silent peers, and returns the undecided ones.
fn renew_silent(suspects: Suspects) -> netlink::Result<Suspects> {
    let mut route = Handle::new()?;
    let mut handle = wireguard::Handle::new()?;
    let Some(link) = route.link(TunnelDevice::Direct.name())? else {
        return Ok(Suspects::new());
    };
    let device = handle.device(link.index)?.unwrap_or_default();
    let mut undecided = Suspects::new();
    for (name, mut suspect) in suspects {
        match suspect.observe(&device, Instant::now()) {
            Observation::Clear => {}
            Observation::Undecided => {
                undecided.insert(name, suspect);
            }
            Observation::Silent => {
                info!(
                    peer = name,
                    "peer {name} is silent behind NAT, so its WireGuard handshake is reset"
                );
                if let Some(peer) = device.peers.get(&suspect.key) {
                    handle.change(link.index, &renewal(suspect.key, peer))?;
                }
            }
        }
    }
    Ok(undecided)
}

impl Suspect {
    /// Checks whether the direct `device` has received anything from this peer since the first
    /// call, which records the baseline.
    fn observe(&mut self, device: &DeviceConfig, now: Instant) -> Observation {
        let peer = device.peers.get(&self.key);
        let Some(peer) = peer.filter(|peer| peer.last_handshake.is_some()) else {
            return Observation::Clear;
        };
        let received = peer.received;
        let (before, since) = *self.received.get_or_insert((received, now));
        if received != before {
            Observation::Clear
        } else if now < since + SILENCE {
            Observation::Undecided
        } else {
            Observation::Silent
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_with_a_handshake_that_misses_a_keepalive_is_silent() {
        let verdicts = |last_handshake, counters: [u64; 2]| {
            let mut suspect = Suspect {
                key: [0; 32],
                received: None,
            };
            let start = Instant::now();
            [0, 1].map(|step| {
                let peer = wireguard::Peer {
                    last_handshake,
                    received: counters[step as usize],
                    ..wireguard::Peer::default()
                };
                let device = DeviceConfig {
                    peers: [([0; 32], peer)].into(),
                    ..DeviceConfig::default()
                };
                suspect.observe(&device, start + step * SILENCE)
            })
        };
        use Observation::{Clear, Silent, Undecided};
        assert_eq!(verdicts(Some(Duration::ZERO), [9, 9]), [Undecided, Silent]);
        assert_eq!(verdicts(Some(Duration::ZERO), [9, 41]), [Undecided, Clear]);
        assert_eq!(verdicts(None, [0, 0]), [Clear, Clear]);
    }
}
