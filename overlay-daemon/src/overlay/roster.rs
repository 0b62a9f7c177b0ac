//! Tells the peer channel which nodes the overlay can reach.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use ipnetwork::IpNetwork;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::OverlayReport;
use super::plan::{PeerPaths, Peers};
use crate::membership::Membership;
use crate::peers::{Roster, Signer};

/// The [`Roster`] of the peers in the overlay's last report.
#[derive(Debug)]
pub(super) struct RoutedNodes {
    report: watch::Receiver<OverlayReport>,
    membership: watch::Receiver<Membership>,
    index: Mutex<AddressIndex>,
}

/// The peers' addresses, sorted. Built on the first lookup after a change, so a node that only
/// receives probes never builds it.
#[derive(Debug, Default)]
struct AddressIndex {
    peers: Weak<Peers>,
    addresses: Vec<IpAddr>,
}

impl RoutedNodes {
    pub fn new(
        report: watch::Receiver<OverlayReport>,
        membership: watch::Receiver<Membership>,
    ) -> Self {
        Self {
            report,
            membership,
            index: Mutex::default(),
        }
    }

    fn peers(&self) -> Arc<Peers> {
        Arc::clone(&self.report.borrow().peers)
    }
}

impl Roster for RoutedNodes {
    fn overlay_address(&self, to: IpAddr) -> Option<IpAddr> {
        let report = self.report.borrow();
        // The VXLAN device holds each pod CIDR's network address. Peers expect the lowest one in
        // the family.
        let addresses = report
            .programmed_cidrs
            .iter()
            .flatten()
            .map(IpNetwork::network);
        addresses
            .filter(|address| address.is_ipv4() == to.is_ipv4())
            .min()
    }

    fn is_peer_address(&self, address: IpAddr) -> bool {
        let peers = self.peers();
        let mut index = self.index.lock();
        // The reconciler publishes a new map whenever a peer changes, so the pointer identifies its
        // content.
        if index.peers.as_ptr() != Arc::as_ptr(&peers) {
            index.peers = Arc::downgrade(&peers);
            index.addresses = peers
                .values()
                .flat_map(|peer| peer.cidrs().map(IpNetwork::network).chain(peer.endpoint))
                .collect();
            index.addresses.sort_unstable();
        }
        index.addresses.binary_search(&address).is_ok()
    }

    fn has_peer(&self, name: &str) -> bool {
        self.report.borrow().peers.contains_key(name)
    }

    fn signer_for(&self, addresses: &[IpAddr]) -> Option<Signer> {
        let owns =
            |peer: &PeerPaths, address: &IpAddr| peer.cidrs().any(|cidr| cidr.contains(*address));
        let first = addresses.first()?;
        let peers = self.peers();
        let (name, peer) = peers.iter().find(|(_, peer)| owns(peer, first))?;
        let key = self.membership.borrow().keys.get(&**name).copied()?;
        if !addresses.iter().all(|address| owns(peer, address)) {
            return None;
        }
        Some(Signer {
            name: Arc::clone(name),
            key,
        })
    }
}

#[cfg(test)]
mod tests {
    use gossip::PrivateKey;

    use super::*;
    use crate::overlay::plan::Path;

    /// The peer with the number N has the CIDR 10.0.N.0/24 and the underlay address 192.0.2.N.
    fn report(numbers: &[u8]) -> OverlayReport {
        let peer = |number: &u8| {
            let paths = PeerPaths {
                paths: vec![(format!("10.0.{number}.0/24").parse().unwrap(), Path::Vxlan)],
                endpoint: Some([192, 0, 2, *number].into()),
                ..PeerPaths::default()
            };
            (number.to_string().into(), Arc::new(paths))
        };
        OverlayReport {
            peers: Arc::new(numbers.iter().map(peer).collect()),
            ..OverlayReport::default()
        }
    }

    fn roster(report: &watch::Sender<OverlayReport>) -> RoutedNodes {
        let keys =
            [1, 2].map(|number| (number.to_string(), PrivateKey::new([number; 32]).public()));
        let membership = Membership {
            keys: Arc::new(keys.into()),
            ..Membership::default()
        };
        RoutedNodes::new(report.subscribe(), watch::channel(membership).1)
    }

    #[test]
    fn only_the_owner_of_the_cidr_can_report_an_address() {
        let roster = roster(&watch::Sender::new(report(&[1, 2])));
        let signer = |addresses: &[&str]| {
            let addresses: Vec<IpAddr> = addresses.iter().map(|it| it.parse().unwrap()).collect();
            roster.signer_for(&addresses).map(|signer| signer.name)
        };
        assert_eq!(signer(&["10.0.1.2", "10.0.1.3"]).as_deref(), Some("1"));
        assert_eq!(signer(&["10.0.2.2"]).as_deref(), Some("2"));
        assert_eq!(signer(&["10.0.1.2", "10.0.2.2"]), None);
        assert_eq!(signer(&["10.0.3.2"]), None);
        assert_eq!(signer(&[]), None);
    }

    #[test]
    fn the_addresses_of_peers_follow_the_report() {
        let reports = watch::Sender::new(report(&[1]));
        let roster = roster(&reports);
        let known = || {
            ["10.0.1.0", "192.0.2.1", "10.0.1.2", "10.0.2.0"]
                .map(|it| roster.is_peer_address(it.parse().unwrap()))
        };
        assert_eq!(known(), [true, true, false, false]);
        reports.send_replace(report(&[2]));
        assert_eq!(known(), [false, false, false, true]);
    }
}
