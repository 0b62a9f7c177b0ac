//! On hosts without the daemon, detects a default policy that drops all of a pod's forwarded
//! packets, such as the one Docker sets. An explicit drop rule is not reported, since it is
//! probably deliberate.

use std::path::Path;

use base::IpFamily;
use cni::runtime::{CACHE_DIR, cached_calls};
use cni::{Call, identity};
use foreign_rules::{FilterHook, FirstPacket, TCP};
use itertools::Itertools;
use local_node::packet_filter::{ForeignChain, interface_to, refusing_chains};

use super::context::Context;
use super::problem::NodeProblem;

/// `None` if the runtime's cache has no pods.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let calls = cached_calls(Path::new(CACHE_DIR));
    if calls.is_empty() {
        return None;
    }
    let mut problems = Vec::new();
    for call in calls
        .iter()
        .dedup_by(|one, other| one.attachment == other.attachment)
    {
        let chains = match dropping_chains(context, call) {
            Ok(chains) => chains,
            Err(error) => return Some(vec![NodeProblem::unknown("firewall", error)]),
        };
        for chain in chains {
            let problem = problem(&chain, &call.conf.name);
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }
    }
    Some(problems)
}

/// The chains whose policy cuts off a running pod that has a default route.
fn dropping_chains(context: &mut Context, call: &Call) -> netlink::Result<Vec<ForeignChain>> {
    let host_link = context
        .route
        .link(&identity::host_link_name(&call.attachment))?;
    let (Some(_), Some(result)) = (host_link, &call.conf.prev_result) else {
        return Ok(Vec::new());
    };
    let mut chains = Vec::new();
    for source in result.ips.iter().map(|ip| ip.address.ip()) {
        let has_default_route = result
            .routes
            .iter()
            .any(|route| route.dst.prefix() == 0 && route.dst.contains(source));
        let input = interface_to(&mut context.route, source);
        // A pod that is bridged to the LAN does not use the host as its router.
        if !has_default_route || input.is_none() || input == context.uplink {
            continue;
        }
        let packet = FirstPacket {
            source,
            destination: IpFamily::of(source).unspecified(),
            output: context.uplink.clone().or_else(|| input.clone()),
            input,
            protocol: TCP,
            port: None,
        };
        chains.extend(refusing_chains(
            &mut context.nft,
            FilterHook::Forward,
            &packet,
        )?);
    }
    chains.retain(|chain| chain.refusal.rule.is_none());
    Ok(chains)
}

fn problem(chain: &ForeignChain, network: &str) -> NodeProblem {
    let remedy = if chain.name == "FORWARD" {
        r#"add {"type": "heddle-firewall"} to the plugins in the network's conflist, then recreate the pods"#
    } else {
        "add rules to this chain that accept packets from the pods, and the replies"
    };
    let packets = format!("the forwarded packets of pods in the network {network:?}");
    if chain.refusal.has_exceptions {
        NodeProblem::warning(chain, format!("its policy may drop {packets}"), remedy)
    } else {
        NodeProblem::error(chain, format!("its policy drops {packets}"), remedy)
    }
}
