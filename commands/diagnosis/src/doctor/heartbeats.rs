//! Packet filters that block the heartbeats by which nodes agree on the holders of the addresses of load balancers.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use foreign_rules::{FilterHook, FirstPacket, Refusal, UDP};
use node_api::config::Announce;
use node_api::ports::{HEARTBEAT, heartbeat_group};

use super::context::Context;
use super::problem::Problem;
use crate::packet_filter::{interface_to, refusing_chains};

const PORT: u16 = HEARTBEAT.fixed_number();

/// One problem for each chain.
pub(super) fn problems(context: &mut Context) -> Vec<Problem> {
    let mut chains = BTreeMap::new();
    for pool in context.config.pool_networks(Announce::Layer2) {
        let family = IpFamily::of(pool.ip());
        // The route to an address that this node holds leads to the loopback interface.
        let interface = interface_to(&mut context.route, pool.ip()).filter(|name| name != "lo");
        let packet = FirstPacket {
            source: family
                .choose::<IpAddr>(Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()),
            destination: heartbeat_group(family),
            input: interface.or_else(|| context.uplink.clone()),
            output: None,
            protocol: UDP,
            port: Some(PORT),
        };
        for hook in [FilterHook::Prerouting, FilterHook::Input] {
            match refusing_chains(&mut context.nft, hook, &packet) {
                Ok(found) => chains.extend(
                    found
                        .into_iter()
                        .map(|chain| (chain.to_string(), chain.refusal)),
                ),
                Err(error) => return vec![Problem::unreadable_rules(&error)],
            }
        }
    }
    chains
        .into_iter()
        .map(|(chain, refusal)| problem(chain, &refusal))
        .collect()
}

fn problem(chain: String, refusal: &Refusal) -> Problem {
    let effect =
        "the heartbeats of other nodes, so two nodes can answer for an address of a load balancer";
    let [v4, v6] = IpFamily::ALL.map(heartbeat_group);
    let remedy = format!("accept UDP port {PORT} to {v4} and {v6} there");
    if refusal.has_exceptions {
        Problem::warning(chain, format!("it may drop {effect}"), remedy)
    } else {
        Problem::error(chain, format!("it drops {effect}"), remedy)
    }
}
