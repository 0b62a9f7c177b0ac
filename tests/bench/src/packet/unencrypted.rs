//! The section `packet`: the settings that users run, beside flannel or the previous release.
use lab::Result;

use super::flannel;
use super::paths::Families;
use super::sides::{Contest, Destination, Settings, Side, Way};
use super::turns::{self, Work};
use crate::flanneld::Backend;
use crate::row::Findings;

const SETTINGS: [Settings; 6] = [
    Settings::Chart(Families::Ipv4),
    Settings::Chart(Families::Both),
    Settings::Init,
    Settings::Isolated,
    Settings::Plain,
    Settings::WithoutEbpf,
];
/// Each with its number of rounds.
const WORKS: [(Work, usize); 3] = [
    (Work::Connection, 1000),
    (Work::RoundTrip, 600),
    (Work::Megabyte, 200),
];
const SEGMENTED: [(Work, usize); 1] = [(Work::Megabyte, 100)];

pub fn run() -> Result<Findings> {
    let between_nodes = |id, what| Way {
        id,
        what,
        destination: Destination::OtherNode,
    };
    let within_node = Way {
        id: "packet.near",
        what: "within a node",
        destination: Destination::SameNode,
    };
    let mut findings = Findings::default();
    findings.skipped.extend(flannel::caveat());
    let works = turns::with_everyday_works(&WORKS, &mut findings);
    for (backend, ways, segmented) in [
        (
            Backend::Vxlan,
            vec![between_nodes("packet.vxlan", "through VXLAN")],
            between_nodes("packet.vxlan.segmented", "through VXLAN, segmented"),
        ),
        (
            Backend::HostGateway,
            vec![
                between_nodes("packet.direct", "on a direct route"),
                within_node,
            ],
            between_nodes("packet.direct.segmented", "on a direct route, segmented"),
        ),
    ] {
        for contest in Contest::requested(backend, &SETTINGS)? {
            for way in &ways {
                findings.rows.extend(contest.measure(way, &works)?);
            }
            contest.peer.segment()?;
            contest.sides.iter().try_for_each(Side::segment)?;
            findings
                .rows
                .extend(contest.measure(&segmented, &SEGMENTED)?);
        }
    }
    Ok(findings)
}
