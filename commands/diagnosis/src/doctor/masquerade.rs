//! Finds NAT exemptions in iptables that have no effect on pods. An exemption only ends its own
//! chain, so the daemon's table masquerades the packets anyway.

use foreign_rules::{Exemption, nat_exemptions};
use ipnetwork::IpNetwork;
use node_api::contains;

use super::context::Context;
use super::problem::NodeProblem;

/// Warns about each exemption for pod traffic that the daemon still masquerades. Returns `None` if
/// the daemon isn't running or masquerading is off.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let status = context.daemon_status()?;
    if !context.config.masquerade {
        return None;
    }
    // The destinations that the daemon does not masquerade either.
    let mut excluded: Vec<IpNetwork> = context.config.excluded_destinations().collect();
    excluded.extend(&status.pod_cidrs);
    excluded.extend(status.peers.values().flat_map(|peer| &peer.pod_cidrs));
    let is_excluded = |network| excluded.iter().any(|range| contains(*range, network));
    let mut problems = Vec::new();
    for cidr in &status.pod_cidrs {
        match nat_exemptions(*cidr) {
            Ok(mut exemptions) => {
                exemptions.retain(|exemption| !exemption.destination.is_some_and(is_excluded));
                problems.extend(exemptions.iter().map(problem));
            }
            Err(error) => problems.push(NodeProblem::unknown("table nat", error)),
        }
    }
    Some(problems)
}

/// The warning about an exemption that has no effect on pods.
fn problem(exemption: &Exemption) -> NodeProblem {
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
    NodeProblem::warning(
        format!("{program} -t nat chain {}", chain.escape_debug()),
        format!(
            "rule {position} exempts {packets} from NAT, but has no effect on pods or containers: Heddle masquerades in its own table"
        ),
        format!(
            "add {networks} to \"masquerade_exclude\", or set \"masquerade\" to false and leave NAT to iptables"
        ),
    )
}
