//! Bodies of the fuzz targets in `fuzz/`, also run by this crate's tests. Not part of normal
//! builds.

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::time::Duration;

use crate::seal::Opened;
use crate::{Gossip, Input, Key, Machine, PersistentState, PublicKey, Reach, Settings, Time};

fn address(node: u8) -> SocketAddr {
    ([192, 0, 2, node], 7946).into()
}

/// Settings of the node `own`, which is an elector.
fn settings() -> Settings {
    Settings {
        name: "own".into(),
        listen_port: 7946,
        endpoints: vec![address(9).ip()],
        vtep_mac: [2, 0, 0, 0, 0, 9],
        pod_cidrs: Vec::new(),
        tunnel_keys: None,
        is_trusting: false,
        reach: Reach::Local,
        discovers_address: true,
        has_automatic_electors: true,
        grace: Duration::from_secs(300),
        electors: vec![address(9), address(1), address(2)],
        written_electors: Vec::new(),
        cluster: "test".into(),
        keys: vec![Key::from_secret(b"the lab's")],
        slots: 256,
        quarantine: Settings::QUARANTINE,
        keeps_slots: true,
        seed: [9; 32],
    }
}

const NOW: Time = Time {
    monotonic: Duration::from_secs(100),
    wall: Duration::from_secs(1_790_000_000),
};

/// Treats `bytes` first as a datagram from an arbitrary host, then as a member's decrypted message.
pub fn datagram(bytes: &[u8]) {
    let (mut gossip, _) = Gossip::new(settings(), None, NOW);
    let from = address(1);
    gossip.handle(
        Input::Datagram {
            from,
            bytes: bytes.to_vec(),
        },
        NOW,
    );
    assert_eq!(
        gossip.nodes().count(),
        1,
        "an unauthenticated datagram added a node"
    );
    assert!(gossip.mismatches(NOW).count() <= 1);

    let (mut machine, _) = Machine::new(settings(), None, NOW);
    let datagram = Opened {
        sender: "node-1".into(),
        session: 0,
        key: PublicKey::default(),
        payload: bytes.to_vec(),
    };
    machine.receive(from, datagram, NOW);
    tick(&mut machine);
    // An encoded record has at least 16 bytes.
    assert!(machine.nodes().count() <= 1 + bytes.len() / 16);
}

/// Checks that any state file that parses survives a round trip unchanged.
pub fn state(bytes: &[u8]) {
    // Most inputs aren't valid state files, and rejecting them is correct.
    let Ok(stored) = serde_json::from_slice::<PersistentState>(bytes) else {
        return;
    };
    // If writing or reading fails, the assertion fails.
    let again = serde_json::to_vec(&stored).unwrap_or_default();
    assert_eq!(
        serde_json::from_slice::<PersistentState>(&again)
            .ok()
            .as_ref(),
        Some(&stored)
    );
    let (mut machine, _) = Machine::new(settings(), Some(stored), NOW);
    tick(&mut machine);
}

/// Advances the time by up to a minute.
fn tick(machine: &mut Machine) {
    let mut now = NOW;
    for _ in 0..20 {
        let latest = now.monotonic + Duration::from_secs(3);
        now.monotonic = machine.next_tick().clamp(now.monotonic, latest);
        machine.handle(Input::Tick, now);
        assert!(machine.nodes().any(|member| member.node.name == "own"));
    }
}
