//! WireGuard with Heddle and with flannel: the cost of packets, and 1,000 peers. Both sections run
//! in an emulated machine with one processor, where a microsecond of work is 1,000 instructions.
use lab::{Need, Result};

use super::flannel;
use super::sides::{Contest, Destination, Settings, Way};
use super::turns::Work;
use crate::flanneld::{self, Backend};
use crate::peers::IDLE;
use crate::row::Findings;
use crate::served;

/// Emulation is slow, and counts vary less than times.
pub const WORKS: [(Work, usize); 3] = [SMALL_WORKS[0], SMALL_WORKS[1], (Work::Megabyte, 5)];
const SMALL_WORKS: [(Work, usize); 2] = [(Work::Connection, 60), (Work::RoundTrip, 25)];

const BETWEEN_NODES: Way = Way {
    id: "encryption",
    what: "through WireGuard",
    destination: Destination::OtherNode,
};
const WITHIN_NODE: Way = Way {
    id: "encryption.near",
    what: "within an encrypting node",
    destination: Destination::SameNode,
};
const TO_OUTSIDE: Way = Way {
    id: "encryption.outside",
    what: "from an encrypting node to the outside",
    destination: Destination::Outside,
};

/// The section `encryption`.
pub fn run() -> Result<Findings> {
    if let Some(why) = missing() {
        return Ok(Findings::skipped(format!("encryption: {why}")));
    }
    let mut findings = Findings::default();
    findings.skipped.extend(flannel::caveat());
    for contest in Contest::requested(Backend::Wireguard, &[Settings::Init, Settings::Plain])? {
        findings
            .rows
            .extend(contest.measure(&BETWEEN_NODES, &WORKS)?);
        for way in [WITHIN_NODE, TO_OUTSIDE] {
            findings.rows.extend(contest.measure(&way, &SMALL_WORKS)?);
        }
    }
    Ok(findings)
}

/// The section `encryption_peers`.
pub fn run_many_peers() -> Result<Findings> {
    let without_flanneld = flanneld::name()
        .is_none()
        .then(|| flanneld::MISSING.to_owned());
    if let Some(why) = without_flanneld.or_else(missing) {
        return Ok(Findings::skipped(format!("encryption_peers: {why}")));
    }
    let mut findings = served::compare(&[IDLE], Backend::Wireguard)?;
    for row in &mut findings.rows {
        row.id.insert_str(0, "encryption_peers.");
        row.what.insert_str(0, "WireGuard: ");
    }
    Ok(findings)
}

/// The test for br_netfilter also loads that module, so all later nodes use it.
fn missing() -> Option<String> {
    let needs = [
        Need::Link("wireguard"),
        Need::BridgeNetfilter,
        Need::Program("wg"),
    ];
    needs.into_iter().find_map(Need::missing)
}
