//! The section `docker`: real containers in Heddle's networks, beside Docker's bridge on one host
//! and beside a Swarm overlay on two.
pub mod by_name;
mod hosts;
pub mod starts;

use lab::docker::{NEEDS, Release};
use lab::{Need, Result};
use netlink::nft::IpFamily::{self, Ipv4, Ipv6};

use self::hosts::{DEFAULT_NETWORK, Hosts, OWN_NETWORK, Routing};
use super::sides::{Destination, Way};
use super::turns::{self, Work};
use crate::progress;
use crate::row::{Findings, Row};

const WITHIN_HOST: Way = Way {
    id: "docker.near",
    what: "within a Docker host",
    destination: Destination::SameNode,
};
const BETWEEN_HOSTS: Way = Way {
    id: "docker.far",
    what: "between Docker hosts",
    destination: Destination::OtherNode,
};
/// Each with its number of rounds.
const WORKS: [(Work, usize); 3] = [
    (Work::Connection, 1000),
    (Work::RoundTrip, 2000),
    (Work::Megabyte, 400),
];

/// Containers that are compared with those of a peer.
#[derive(Clone, Copy)]
struct Contender<'a> {
    id: &'static str,
    what: &'static str,
    hosts: &'a Hosts,
    family: IpFamily,
}

pub fn run() -> Result<Findings> {
    // Swarm needs br_netfilter.
    if let Some(why) = missing().or_else(|| Need::BridgeNetfilter.missing()) {
        return Ok(Findings::skipped(format!("docker: {why}")));
    }
    // An isolated network adds rules to its hosts, so the default network has other hosts.
    let default = Hosts::with_heddle(DEFAULT_NETWORK, Routing::Auto)?;
    let isolated = Hosts::with_heddle(OWN_NETWORK, Routing::Auto)?;
    let tunnelled = Hosts::with_heddle(OWN_NETWORK, Routing::Vxlan)?;
    let contender = |id, what, hosts, family| Contender {
        id,
        what,
        hosts,
        family,
    };
    let mut contenders = vec![
        contender("default.v4", "default network, IPv4", &default, Ipv4),
        contender("default.v6", "default network, IPv6", &default, Ipv6),
        contender("isolated", "isolated network", &isolated, Ipv4),
    ];
    let mut findings = Findings::default();
    let works = turns::with_everyday_works(&WORKS, &mut findings);
    let rows = compare(
        &WITHIN_HOST,
        "Docker bridge",
        Hosts::with_bridge,
        &contenders,
        &works,
    )?;
    findings.rows.extend(rows);

    contenders.push(contender(
        "isolated.vxlan",
        "isolated network with VXLAN",
        &tunnelled,
        Ipv4,
    ));
    let rows = compare(
        &BETWEEN_HOSTS,
        "Swarm overlay",
        Hosts::with_swarm,
        &contenders,
        &works,
    )?;
    findings.rows.extend(rows);
    Ok(findings)
}

/// Why the current Docker cannot run; `None` if it can.
pub fn missing() -> Option<String> {
    let mut needs = NEEDS.into_iter().chain([Release::NEED]);
    needs.find_map(Need::missing)
}

/// Starts the peer twice, because its second instance is the control.
fn compare(
    way: &Way,
    peer_name: &'static str,
    start_peer: fn() -> Result<Hosts>,
    contenders: &[Contender],
    works: &[(Work, usize)],
) -> Result<Vec<Row>> {
    let peer = start_peer()?;
    let control = Contender {
        id: "control",
        what: "control: the peer again",
        hosts: &start_peer()?,
        family: Ipv4,
    };
    progress(&format!("docker: {}", way.what));
    let mut entries = Vec::new();
    for contender in [&control].into_iter().chain(contenders) {
        let path = contender
            .hosts
            .path(contender.what, way, contender.family)?;
        entries.push(way.entry(contender.id, contender.what, path));
    }
    turns::compare(&peer.path(peer_name, way, Ipv4)?, &entries, works)
}
