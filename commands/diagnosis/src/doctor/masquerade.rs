//! Exemptions from NAT in iptables. They only end their own chain, so the daemon's table masquerades the packets anyway.

use foreign_rules::{Exemption, nat_exemptions};
use ipnetwork::IpNetwork;

use super::context::Context;
use super::problem::Problem;

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let status = context.status.as_ref().ok();
    let status = status.filter(|_| context.config.masquerade)?;
    let peers = status.peers.values().flat_map(|peer| &peer.pod_cidrs);
    let pods = status.pod_cidrs.iter().chain(peers).copied();
    let excluded: Vec<_> = context.config.excluded_destinations().chain(pods).collect();
    let is_excluded = |network: IpNetwork| {
        let mut excluded = excluded.iter();
        excluded.any(|it| it.prefix() <= network.prefix() && it.contains(network.ip()))
    };
    let mut problems = Vec::new();
    for cidr in &status.pod_cidrs {
        match nat_exemptions(*cidr) {
            Ok(mut exemptions) => {
                exemptions.retain(|it| !it.destination.is_some_and(is_excluded));
                problems.extend(exemptions.iter().map(problem));
            }
            Err(error) => problems.push(Problem::unknown("table nat", error)),
        }
    }
    Some(problems)
}

fn problem(exemption: &Exemption) -> Problem {
    let Exemption {
        program,
        chain,
        position,
        destination,
    } = exemption;
    let (packets, networks) = match destination {
        Some(network) => (format!("packets to {network}"), format!("\"{network}\"")),
        None => ("some packets".to_owned(), "their destinations".to_owned()),
    };
    Problem::warning(
        format!("{program} -t nat chain {}", chain.escape_debug()),
        format!(
            "rule {position} exempts {packets} from NAT, but has no effect on pods: Heddle masquerades in its own table"
        ),
        format!(
            "add {networks} to \"masquerade_exclude\", or set \"masquerade\" to false and leave NAT to iptables"
        ),
    )
}
