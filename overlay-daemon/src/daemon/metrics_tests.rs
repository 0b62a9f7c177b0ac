//! The metrics agree with their documentation, the dashboard, and the alerts.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use node_api::Severity;
use node_api::config::{BgpPeer, Config};
use node_api::status::{
    BgpSession, EncryptionState, FastPathState, Peer, PolicyState, ServicesState, Status,
};

use super::FEATURES;
use crate::cni::plugin_calls::CallCounter;
use crate::core::State;
use crate::core::events::{EventDetails, EventKind};
use crate::membership::RequestCounts;
use crate::overlay::OverlayReport;

/// The metrics of a node on which every series has a value.
fn complete_text() -> String {
    let status = Status {
        peers: [("n2".to_owned(), Peer::default())].into(),
        network_policy: Some(PolicyState::default()),
        services: Some(ServicesState::default()),
        fast_path: Some(FastPathState::default()),
        bgp: vec![BgpSession::new(&BgpPeer::new([192, 0, 2, 1].into(), 64500))],
        encryption: Some(EncryptionState {
            mode: node_api::status::EncryptionMode::Required,
            public_key: String::new(),
            received_bytes: 1,
            sent_bytes: 1,
            dropped_sent: 1,
            dropped_received: 1,
            keys_hash: 0,
        }),
        ..Status::default()
    };
    let report = OverlayReport {
        changes: [("route", 1)].into(),
        ..OverlayReport::default()
    };
    let state = State::new(&Config::default(), FEATURES);
    state.output().send_replace(report);
    state.events().record(EventDetails {
        kind: EventKind::PeerState,
        severity: Severity::Ok,
        object: "n2".into(),
        text: "established".into(),
        remedy: None,
    });
    CallCounter::new(state.shared()).count("bridge ADD ok 3000");
    state.shared::<RequestCounts>().count(true);
    state.metrics(&status)
}

/// The names of series in a text, as used in queries.
fn names(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| word.starts_with("heddle_"))
        .collect()
}

fn series() -> BTreeSet<String> {
    let text = complete_text();
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.flat_map(names).map(str::to_owned).collect()
}

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)).unwrap()
}

#[test]
fn dashboard_and_alerts_use_existing_series() {
    let series = series();
    for file in ["dashboard.json", "alerts.yaml"] {
        let text = read(&format!("conf/monitoring/{file}"));
        let names = names(&text);
        assert!(names.len() > 8, "{file}: {names:?}");
        for name in names {
            assert!(series.contains(name), "{file} names {name}: {series:?}");
        }
    }
}

#[test]
fn documentation_lists_all_series() {
    let text = read("docs/reference/metrics.md");
    let rows = text.lines().filter(|line| line.starts_with("| `heddle_"));
    let documented: BTreeSet<String> = rows
        .filter_map(|row| row.split('`').nth(1))
        .map(str::to_owned)
        .collect();
    // A histogram consists of three series.
    let suffixes = ["_bucket", "_sum", "_count"];
    let metrics = series().into_iter().map(|name| {
        let histogram = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix));
        histogram.map_or_else(|| name.clone(), str::to_owned)
    });
    assert_eq!(documented, metrics.collect());
}

#[test]
fn dashboard_panels_have_unique_ids() {
    let text = read("conf/monitoring/dashboard.json");
    let dashboard: serde_json::Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let ids: BTreeSet<u64> = panels
        .iter()
        .map(|panel| panel["id"].as_u64().unwrap())
        .collect();
    assert_eq!(ids.len(), panels.len());
}
