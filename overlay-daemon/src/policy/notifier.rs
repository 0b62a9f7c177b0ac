//! Notifies the peers of new pods of this node, and verifies their notifications.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use gossip::PrivateKey;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::enforcer::Enforcer;
use super::input::Input;
use super::new_pod::NewPod;
use super::notification::{Notification, Unverified};
use crate::diagnostics::probe::NotificationDatagram;
use crate::membership::Membership;
use crate::overlay::Report;
use crate::overlay::plan::PeerPaths;

/// Pods in a datagram. Each needs up to 62 bytes, so that 16 fit into the minimum MTU of IPv6.
const MAX_PODS: usize = 16;
/// Each new pod is sent to all peers. With more pods or peers than this allows, a datagram contains several pods.
const MAX_SENT_PER_SECOND: u32 = 5000;
/// The verification of a signature takes about 0.1 ms.
const MIN_VERIFICATION_INTERVAL: Duration = Duration::from_millis(1);

/// Sends the addresses of admitted pods to the probe port of all peers.
pub(super) async fn send(
    key: PrivateKey,
    mut new_pods: mpsc::Receiver<NewPod>,
    port: u16,
    report: watch::Receiver<Report>,
) -> Infallible {
    let v4 = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.ok();
    let v6 = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await.ok();
    let mut sequence = 0;
    loop {
        let mut pods = Vec::new();
        if new_pods.recv_many(&mut pods, MAX_PODS).await == 0 {
            return std::future::pending().await;
        }
        sequence = microseconds().max(sequence + 1);
        let datagram = Notification { sequence, pods }.encode(&key);
        let peers = report.borrow().peers.clone();
        let cidrs = peers.values().filter_map(|peer| peer.paths.first());
        for (cidr, _) in cidrs {
            // The first address belongs to the peer's VXLAN device.
            let to = SocketAddr::new(cidr.network(), port);
            let socket = if to.is_ipv4() { &v4 } else { &v6 };
            if let Some(socket) = socket {
                // An error has the same result as a lost packet.
                let _ = socket.send_to(&datagram, to).await;
            }
        }
        let count = u32::try_from(peers.len()).unwrap_or(u32::MAX);
        sleep(Duration::from_secs(1) / MAX_SENT_PER_SECOND * count).await;
    }
}

/// The time since 1970, which also increases when the daemon is restarted.
fn microseconds() -> u64 {
    let time = SystemTime::now().duration_since(UNIX_EPOCH);
    time.map_or(0, |time| time.as_micros().try_into().unwrap_or(0))
}

/// Verifies the datagrams of peers, and passes their pods to the policy thread.
pub(super) async fn receive(
    mut datagrams: mpsc::Receiver<NotificationDatagram>,
    enforcer: Enforcer,
    membership: watch::Receiver<Membership>,
    report: watch::Receiver<Report>,
) -> Infallible {
    let mut sequences = Sequences::default();
    while let Some(NotificationDatagram(datagram)) = datagrams.recv().await {
        let verified = verify(&datagram, &membership.borrow(), &report.borrow());
        if let Some((node, notification)) = verified
            && sequences.accept(&node, notification.sequence)
        {
            let peers = report.borrow().peers.clone();
            sequences
                .0
                .retain(|name, _| peers.contains_key(name.as_str()));
            enforcer.send(Input::RemotePods {
                node,
                pods: notification.pods,
            });
        }
        sleep(MIN_VERIFICATION_INTERVAL).await;
    }
    std::future::pending().await
}

/// Returns the notification and its sender: the peer to which this node routes all its addresses.
fn verify(
    datagram: &[u8],
    membership: &Membership,
    report: &Report,
) -> Option<(String, Notification)> {
    let unverified = Unverified::decode(datagram)?;
    let first = unverified.addresses().next()?;
    let mut peers = report.peers.iter();
    let (name, peer) = peers.find(|(_, peer)| owns(peer, first))?;
    if !unverified.addresses().all(|address| owns(peer, address)) {
        return None;
    }
    let notification = unverified.verify(membership.keys.get(&**name)?)?;
    Some((name.to_string(), notification))
}

fn owns(peer: &PeerPaths, address: IpAddr) -> bool {
    let mut cidrs = peer.paths.iter();
    cidrs.any(|(cidr, _)| cidr.contains(address))
}

/// The sequence number of the last notification of each peer.
#[derive(Debug, Default)]
struct Sequences(BTreeMap<String, u64>);

impl Sequences {
    /// Whether the notification is newer than all earlier ones of the same node.
    fn accept(&mut self, node: &str, sequence: u64) -> bool {
        let last = self.0.entry(node.to_owned()).or_default();
        let is_new = sequence > *last;
        *last = sequence.max(*last);
        is_new
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::overlay::plan::Path;

    #[test]
    fn only_the_owner_of_the_cidr_can_report_an_address() {
        let keys = [PrivateKey::new([1; 32]), PrivateKey::new([2; 32])];
        let names = ["a", "b"].map(str::to_owned);
        let peer = |cidr: &str| {
            Arc::new(PeerPaths {
                paths: vec![(cidr.parse().unwrap(), Path::Vxlan)],
                ..PeerPaths::default()
            })
        };
        let peers = [peer("10.0.1.0/24"), peer("10.0.2.0/24")];
        let report = Report {
            peers: Arc::new(
                names
                    .clone()
                    .map(Arc::from)
                    .into_iter()
                    .zip(peers)
                    .collect(),
            ),
            ..Report::default()
        };
        let public = keys.iter().map(PrivateKey::public);
        let membership = Membership {
            keys: Arc::new(names.into_iter().zip(public).collect()),
            ..Membership::default()
        };
        let sender = |key: &PrivateKey, addresses: &[&str]| {
            let pods = addresses.iter().map(|address| NewPod {
                uid: "uid".into(),
                addresses: vec![address.parse().unwrap()],
            });
            let notification = Notification {
                sequence: 1,
                pods: pods.collect(),
            };
            let verified = verify(&notification.encode(key), &membership, &report);
            verified.map(|(name, _)| name)
        };
        let [a, b] = &keys;
        assert_eq!(sender(a, &["10.0.1.2", "10.0.1.3"]).as_deref(), Some("a"));
        assert_eq!(sender(b, &["10.0.2.2"]).as_deref(), Some("b"));
        assert_eq!(sender(b, &["10.0.1.2"]), None);
        assert_eq!(sender(a, &["10.0.1.2", "10.0.2.2"]), None);
        assert_eq!(sender(a, &["10.0.3.2"]), None);
        assert_eq!(sender(a, &[]), None);
    }

    #[test]
    fn repeated_notifications_are_ignored() {
        let mut sequences = Sequences::default();
        let mut accept = |node: &str, sequence| sequences.accept(node, sequence);
        assert!(accept("a", 5) && accept("a", 6) && accept("b", 5));
        assert!(!accept("a", 6) && !accept("a", 5) && accept("a", 7));
    }
}
