//! The order of probes, losses and replies, with times that the tests choose.
use super::super::id_of;
use super::*;
use crate::overlay::plan::Path;

const STEP: Duration = Duration::from_millis(50);

fn peers(names: &[&str]) -> Arc<Peers> {
    let peer = |(number, name): (usize, &&str)| {
        let cidr = format!("10.32.{number}.0/24").parse().expect("a CIDR");
        let paths = PeerPaths {
            paths: [(cidr, Path::Vxlan)].into(),
            mtu: Some(1450),
            ..PeerPaths::default()
        };
        ((*name).into(), paths.into())
    };
    Arc::new(names.iter().enumerate().map(peer).collect())
}

fn paths_of<'a>(peers: &'a mut Arc<Peers>, name: &str) -> &'a mut PeerPaths {
    Arc::make_mut(Arc::make_mut(peers).get_mut(name).expect("the peer"))
}

#[test]
fn each_peer_is_probed_once_per_interval() {
    let mut table = ProbeTable::default();
    let start = Instant::now();
    table.set_peers(&peers(&["a", "b", "c"]), start);
    let sent: Vec<IpAddr> = (0..38)
        .filter_map(|step| table.next_probe(start + STEP * step))
        .map(|(address, _)| address)
        .collect();
    assert_eq!(sent.len(), 3, "{sent:?}");
    assert!(table.next_probe(start + PROBE_INTERVAL).is_some());
}

#[test]
fn two_lost_probes_change_the_state() {
    let mut table = ProbeTable::default();
    let start = Instant::now();
    table.set_peers(&peers(&["a"]), start);
    assert!(table.next_probe(start).is_some());
    assert!(table.next_probe(start + REPLY_TIMEOUT + STEP).is_none());
    assert_eq!((table.lost, table.state_changes), (1, 0));
    assert!(table.next_probe(start + PROBE_INTERVAL).is_some());
    table.next_probe(start + PROBE_INTERVAL + REPLY_TIMEOUT + STEP);
    assert_eq!((table.lost, table.state_changes), (2, 1));
    let peer = table.get("a").expect("the peer");
    assert!(!peer.is_reachable() && !peer.is_new());
    assert_eq!(peer.loss_percent(), 100);
}

#[test]
fn replies_without_a_pending_probe_are_ignored() {
    let mut table = ProbeTable::default();
    let start = Instant::now();
    table.set_peers(&peers(&["a"]), start);
    let (_, datagram) = table.next_probe(start).expect("a probe");
    let id = id_of(&datagram);
    table.record_reply(id ^ 1, start + STEP);
    assert_eq!(table.get("a").and_then(|peer| peer.rtt), None);
    table.record_reply(id, start + STEP);
    table.record_reply(id, start + STEP * 2);
    let peer = table.get("a").expect("the peer");
    assert_eq!((peer.rtt, peer.loss_percent()), (Some(STEP), 0));
    assert!(peer.is_reachable());
}

#[test]
fn ids_cannot_be_predicted() {
    assert_ne!(random_id(1), random_id(1));
}

#[test]
fn new_peers_are_probed_first_and_removed_ones_no_longer() {
    let mut table = ProbeTable::default();
    let start = Instant::now();
    table.set_peers(&peers(&["a"]), start);
    table.next_probe(start);
    table.set_peers(&peers(&["b"]), start);
    assert!(table.get("a").is_none());
    let next = table.next_probe(start + STEP).map(|(address, _)| address);
    assert_eq!(next, table.get("b").map(|peer| peer.address));
    assert_eq!((table.queue.len(), table.pending.len()), (1, 1));
}

#[test]
fn results_are_kept_unless_the_target_of_the_probes_changes() {
    let (mut table, mut peers) = (ProbeTable::default(), peers(&["a", "b", "c"]));
    let start = Instant::now();
    table.set_peers(&peers, start);
    while let Some((_, datagram)) = table.next_probe(start) {
        table.record_reply(id_of(&datagram), start + STEP);
    }
    paths_of(&mut peers, "a").endpoint = Some([192, 0, 2, 9].into());
    paths_of(&mut peers, "b").mtu = Some(1280);
    table.set_peers(&peers, start + STEP);
    assert_eq!(table.reachable().collect::<Vec<_>>(), ["a", "c"]);
    assert_eq!((table.queue.len(), &*table.queue[0]), (3, "b"));
}

/// Sends a probe every two seconds. The peer replies to those with underlay addresses if `runs`, and to others if `is_open` too.
fn probe_direct_path(
    table: &mut ProbeTable,
    steps: std::ops::Range<u32>,
    runs: bool,
    is_open: bool,
) {
    let start = Instant::now();
    let underlay = IpAddr::from([192, 0, 2, 9]);
    for step in steps {
        let now = start + 2 * step * Duration::from_secs(1);
        let (address, datagram) = table.next_probe(now).expect("a probe");
        if runs && (is_open || address == underlay) {
            table.record_reply(id_of(&datagram), now + STEP);
            table.record_request(address, false, now + STEP);
        }
    }
}

#[test]
fn direct_path_is_filtered_only_if_the_peer_runs() {
    let mut peers = peers(&["a"]);
    let paths = paths_of(&mut peers, "a");
    paths.endpoint = Some([192, 0, 2, 9].into());
    paths.paths[0].1 = Path::Direct;
    for was_open in [false, true] {
        let mut table = ProbeTable::default();
        table.set_peers(&peers, Instant::now());
        probe_direct_path(&mut table, 0..3, was_open, true);
        // The daemon of the peer restarts.
        probe_direct_path(&mut table, 3..9, false, true);
        probe_direct_path(&mut table, 9..12, true, true);
        assert_eq!(table.filtered().len(), 0);
        probe_direct_path(&mut table, 12..24, true, false);
        assert_eq!(table.filtered().len(), 1);
    }
}

#[test]
fn filtered_path_is_removed_with_the_endpoint() {
    let mut filtered = peers(&["a"]);
    let paths = paths_of(&mut filtered, "a");
    paths.endpoint = Some([192, 0, 2, 9].into());
    paths.paths[0].1 = Path::Direct;
    let (mut in_vxlan, mut moved) = (filtered.clone(), filtered.clone());
    paths_of(&mut in_vxlan, "a").paths[0].1 = Path::Vxlan;
    paths_of(&mut moved, "a").endpoint = Some([192, 0, 2, 10].into());
    for (next, expected) in [(in_vxlan, 1), (moved, 0), (peers(&[]), 0)] {
        let mut table = ProbeTable::default();
        table.set_peers(&filtered, Instant::now());
        probe_direct_path(&mut table, 0..24, true, false);
        assert_eq!(table.filtered().len(), 1);
        table.set_peers(&next, Instant::now());
        assert_eq!(table.filtered().len(), expected);
    }
}

#[test]
fn a_slow_direct_path_is_not_filtered() {
    let mut peers = peers(&["a"]);
    let paths = paths_of(&mut peers, "a");
    let underlay = IpAddr::from([192, 0, 2, 9]);
    paths.endpoint = Some(underlay);
    paths.paths[0].1 = Path::Direct;
    let mut table = ProbeTable::default();
    let start = Instant::now();
    table.set_peers(&peers, start);
    for step in 0..24 {
        let now = start + 2 * step * Duration::from_secs(1);
        let (address, datagram) = table.next_probe(now).expect("a probe");
        let delay = if address == underlay {
            STEP
        } else {
            REPLY_TIMEOUT + STEP
        };
        assert!(table.next_probe(now + delay).is_none());
        table.record_reply(id_of(&datagram), now + delay);
        table.record_request(address, false, now + delay);
        assert_eq!(table.filtered().len(), 0, "after probe {step}");
    }
}
