//! Tests that the state files of earlier releases are migrated correctly.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::*;

/// The `gossip.json` of each release and scenario in `tests/fixtures/releases`.
fn recorded_files() -> Vec<PathBuf> {
    let children = |directory: &Path| -> Vec<PathBuf> {
        let entries = fs::read_dir(directory).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    };
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/releases");
    children(&root)
        .into_iter()
        .filter(|release| release.is_dir())
        .flat_map(|release| children(&release))
        .map(|scenario| scenario.join("var/lib/heddle/gossip.json"))
        .filter(|file| file.exists())
        .collect()
}

fn read(file: &Path) -> PersistentState {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

/// Whether every value in `part` is also in `whole`, at the same position.
fn contains(whole: &Value, part: &Value) -> bool {
    match part {
        Value::Object(fields) => fields.iter().all(|(key, part)| contains(&whole[key], part)),
        Value::Array(items) => {
            let mut items = items.iter().enumerate();
            items.all(|(index, part)| contains(&whole[index], part))
        }
        _ => whole == part,
    }
}

#[test]
fn every_recorded_file_opens_whole() {
    let files = recorded_files();
    assert!(files.len() >= 20, "{files:?}");
    for file in files {
        let recorded: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        let state = read(&file).migrate();
        let written = serde_json::to_value(&state).unwrap();
        assert!(contains(&written, &recorded), "{}", file.display());
        assert_eq!(state.clone().migrate(), state, "{}", file.display());
    }
}

#[test]
fn elector_keeps_its_seat_at_another_address() {
    let mut unbound = 0;
    for file in recorded_files() {
        let state = read(&file);
        let list = &state.election.list;
        if list.addresses.is_empty() || !list.holders.by_seat.is_empty() {
            continue;
        }
        unbound += 1;
        let settings = Settings {
            name: state.name.clone().unwrap(),
            electors: list.addresses.clone(),
            written_electors: state.election.written.clone(),
            ..settings(9, &["k"])
        };
        let now = Net::new().time();
        let (gossip, _) = Gossip::new(settings, Some(state.migrate()), now);
        assert!(gossip.electors(now).includes_this_node);
    }
    assert!(unbound > 0);
}

/// All hosts are upgraded while they are down, and their state files have neither keys nor a list
/// of electors.
#[test]
fn cluster_without_stored_keys_keeps_its_slots() {
    let mut net = Net::new();
    (0..4).for_each(|node| net.start(node, &["k"]));
    net.run(30);
    net.nodes.clear();
    let claims = |net: &Net| Vec::from_iter(net.disks.values().map(|disk| disk.claim));
    let before = claims(&net);
    for disk in net.disks.values_mut() {
        disk.name = None;
        disk.address = None;
        disk.private_key = None;
        disk.election = election::Election::default();
        disk.is_claim_kept = false;
        for grant in &mut disk.grants {
            grant.key = PublicKey::UNKNOWN;
            grant.is_kept = false;
        }
        for record in &mut disk.known {
            record.key = PublicKey::UNKNOWN;
            record.signature = signature::Signature::default();
            record.version = 2;
        }
        *disk = disk.clone().migrate();
    }
    for node in 0..4 {
        net.start_changed(node, |settings| settings.seed = [100 + node; 32]);
        net.run(20);
    }
    net.run(75);
    assert_eq!(claims(&net), before);
    for (node, gossip) in &net.nodes {
        assert_eq!((net.alive(*node), gossip.counters().version), (4, 0));
        assert!(net.disks[node].is_claim_kept && net.disks[node].removals.is_empty());
    }
}
