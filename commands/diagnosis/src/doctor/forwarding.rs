//! Packet filters of other programs that drop packets of pods.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use foreign_rules::{FilterHook, FirstPacket, RefusingChain, UDP};
use node_api::config::Config;

use super::context::Context;
use super::problem::Problem;
use crate::packet_filter::{self, Obstacle, refusing_chains};

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let (config, status) = (context.config, context.status.as_ref().ok());
    let received = packet_filter::packets_from_peers(&mut context.route, config, status);
    let mut problems = Vec::new();
    for packet in received
        .iter()
        .flat_map(|packet| [packet.clone(), reversed(packet)])
    {
        let obstacles = packet_filter::obstacles(&mut context.nft, config, &packet);
        problems.extend(obstacles.into_iter().map(forward_problem));
    }
    for any in [
        Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::from(Ipv6Addr::UNSPECIFIED),
    ] {
        let packet = FirstPacket {
            source: any,
            destination: any,
            input: context.uplink.clone(),
            output: None,
            protocol: UDP,
            port: None,
        };
        for hook in [FilterHook::Prerouting, FilterHook::Input] {
            let chains = refusing_chains(&mut context.nft, hook, &packet);
            problems.extend(chains.iter().map(|chain| input_problem(config, chain)));
        }
    }
    if config.names {
        problems.extend(name_server_problems(context));
    }
    // A chain is reported once, with its most severe effect.
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    let mut reported = BTreeSet::new();
    problems.retain(|problem| reported.insert(problem.subject.clone()));
    Some(problems)
}

fn reversed(packet: &FirstPacket) -> FirstPacket {
    FirstPacket {
        source: packet.destination,
        destination: packet.source,
        input: packet.output.clone(),
        output: packet.input.clone(),
        ..*packet
    }
}

/// An accept rule in our own table cannot override another table: a packet passes only if every table accepts it.
fn forward_problem(obstacle: Obstacle) -> Problem {
    let Obstacle {
        chain,
        cause,
        remedy,
        is_certain,
    } = obstacle;
    if is_certain {
        let cause = format!("{cause}, so pods of different nodes cannot connect");
        Problem::error(chain, cause, remedy)
    } else {
        Problem::warning(
            chain,
            format!("it may drop packets of pods: {cause}"),
            remedy,
        )
    }
}

fn input_problem(config: &Config, chain: &RefusingChain) -> Problem {
    let name = packet_filter::nft_name(chain);
    Problem::warning(
        format!("nftables chain {name}"),
        format!(
            "it may drop or reject VXLAN, gossip and probes: it accepts only some received packets (UDP ports {}, {} and {})",
            config.vxlan_port, config.gossip_port, config.probe_port
        ),
        format!("nft list chain {name}; accept these ports from the other nodes there"),
    )
}

/// Queries arrive with the port to which they are redirected.
fn name_server_problems(context: &mut Context) -> Vec<Problem> {
    let Config {
        bridge,
        names_port,
        cluster_cidrs,
        ..
    } = context.config;
    let chains = cluster_cidrs.iter().flat_map(|range| {
        let any = if range.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            IpAddr::from(Ipv6Addr::UNSPECIFIED)
        };
        let query = FirstPacket {
            source: any,
            destination: any,
            input: Some(bridge.clone()),
            output: None,
            protocol: UDP,
            port: Some(*names_port),
        };
        refusing_chains(&mut context.nft, FilterHook::Input, &query)
    });
    let problem = |chain| {
        let name = packet_filter::nft_name(&chain);
        Problem::warning(
            "DNS server",
            format!("the nftables chain {name} may drop or reject the DNS queries of containers"),
            format!(
                "nft list chain {name}; accept UDP and TCP port {names_port} from {bridge} there"
            ),
        )
    };
    chains.map(problem).collect()
}
