//! Finds firewall rules that block the heartbeats that nodes use to agree on who holds each load
//! balancer address.

use std::collections::BTreeMap;

use base::IpFamily;
use foreign_rules::{ChainRefusal, FilterHook, FirstPacket, UDP};
use local_node::packet_filter::{interface_to, refusing_chains};
use node_api::config::Announce;
use node_api::ports::{HEARTBEAT, heartbeat_group};

use super::context::Context;
use super::problem::NodeProblem;

const PORT: u16 = HEARTBEAT.fixed_number();

/// Returns a problem for each chain that refuses heartbeats on the interface of a pool announced by
/// ARP or NDP.
pub(super) fn problems(context: &mut Context) -> Vec<NodeProblem> {
    let mut chains = BTreeMap::new();
    for pool in context.config.pool_networks(Announce::Layer2) {
        let family = IpFamily::of(pool.ip());
        // The route to an address that this node holds leads to the loopback interface.
        let interface = interface_to(&mut context.route, pool.ip()).filter(|name| name != "lo");
        // The unspecified source stands for any other node.
        let packet = FirstPacket {
            source: family.unspecified(),
            destination: heartbeat_group(family),
            input: interface.or_else(|| context.uplink.clone()),
            output: None,
            protocol: UDP,
            port: Some(PORT),
        };
        for hook in [FilterHook::Prerouting, FilterHook::Input] {
            let found = match refusing_chains(&mut context.nft, hook, &packet) {
                Ok(found) => found,
                Err(error) => return vec![NodeProblem::unreadable_rules(&error)],
            };
            for chain in found {
                chains.insert(chain.to_string(), chain.refusal);
            }
        }
    }
    chains
        .into_iter()
        .map(|(chain, refusal)| problem(chain, &refusal))
        .collect()
}

/// An error if the chain certainly drops heartbeats; a warning if a rule that cannot be evaluated
/// may accept them.
fn problem(chain: String, refusal: &ChainRefusal) -> NodeProblem {
    let effect =
        "the heartbeats of other nodes, so two nodes can answer for the same load balancer address";
    let v4 = heartbeat_group(IpFamily::Ipv4);
    let v6 = heartbeat_group(IpFamily::Ipv6);
    let remedy = format!("accept UDP port {PORT} to {v4} and {v6} there");
    if refusal.has_exceptions {
        NodeProblem::warning(chain, format!("it may drop {effect}"), remedy)
    } else {
        NodeProblem::error(chain, format!("it drops {effect}"), remedy)
    }
}
