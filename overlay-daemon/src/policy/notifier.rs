//! Notifies peers of the addresses of this node's new pods, and receives their notifications.
//!
//! kubelet takes up to a second to report an address, and other nodes would refuse the pod in the
//! meantime. It also waits for `postStart` hooks, which may need the network. The event loop
//! therefore keeps requeueing a pod until its status shows the address, in case a peer lost the
//! datagram or restarted.
//!
//! Each node signs with the key that its Node object publishes; a shared key would let it
//! impersonate the others. Each datagram must be newer than the previous ones, so a node whose
//! clock was set back is ignored until it catches up.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use gossip::PrivateKey;
use gossip::signature::Purpose;
use node_api::channel::Kind;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::enforcer::Enforcer;
use super::input::PolicyInput;
use super::new_pod::NewPod;
use crate::overlay::OverlayReport;
use crate::peers::{SignedInbox, SignedMessage, Sockets, sign};

/// The maximum number of pods per datagram. Each takes up to 62 bytes, so 16 fit in the minimum
/// IPv6 MTU.
const MAX_PODS: usize = 16;
/// The datagram rate limit. Every new pod is sent to all peers; when that would exceed the limit,
/// several pods share a datagram.
const MAX_SENT_PER_SECOND: u32 = 5000;

/// The message that tells peers about one node's new pods.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Notification {
    sequence: u64,
    pods: Vec<NewPod>,
}

impl SignedMessage for Notification {
    const KIND: Kind = Kind::PodAddresses;
    const PURPOSE: Purpose = Purpose::PodAddresses;

    fn addresses(&self) -> Vec<IpAddr> {
        self.pods
            .iter()
            .flat_map(|pod| pod.addresses.iter().copied())
            .collect()
    }

    fn sequence(&self) -> u64 {
        self.sequence
    }
}

/// Sends the addresses of admitted pods to `port` of all peers.
pub(super) async fn send(
    key: PrivateKey,
    mut new_pods: mpsc::Receiver<NewPod>,
    sockets: Sockets,
    port: u16,
    report: watch::Receiver<OverlayReport>,
) -> Infallible {
    let mut sequence = 0;
    loop {
        let mut pods = Vec::new();
        let received = new_pods.recv_many(&mut pods, MAX_PODS).await;
        if received == 0 {
            // The channel is closed.
            match std::future::pending::<Infallible>().await {}
        }
        // The sequence number must increase with every notification, even across restarts.
        sequence = microseconds().max(sequence + 1);
        let datagram = match sign(&Notification { sequence, pods }, &key) {
            Ok(datagram) => datagram,
            Err(error) => {
                tracing::warn!(%error, "cannot encode a notification of new pods");
                continue;
            }
        };
        let peers = report.borrow().peers.clone();
        // `paths` has the reachable pod CIDRs of a peer. One datagram to each peer is enough.
        let cidrs = peers.values().filter_map(|peer| peer.paths.first());
        for (cidr, _) in cidrs {
            // The first address belongs to the peer's VXLAN device.
            let to = SocketAddr::new(cidr.network(), port);
            sockets.send(None, to, &datagram).await;
        }
        let count = u32::try_from(peers.len()).unwrap_or(u32::MAX);
        sleep(Duration::from_secs(1) / MAX_SENT_PER_SECOND * count).await;
    }
}

/// Microseconds since the Unix epoch, which keep increasing across daemon restarts. Returns 0 if
/// the clock is out of range, in which case the caller counts on from its last number.
fn microseconds() -> u64 {
    let time = SystemTime::now().duration_since(UNIX_EPOCH);
    time.map_or(0, |time| time.as_micros().try_into().unwrap_or(0))
}

/// Passes peers' notifications to the policy thread.
pub(super) async fn receive(
    mut inbox: SignedInbox<Notification>,
    enforcer: Enforcer,
) -> Infallible {
    while let Some((node, Notification { pods, .. })) = inbox.recv().await {
        let node = node.to_string();
        enforcer.send(PolicyInput::RemotePods { node, pods });
    }
    std::future::pending().await
}
