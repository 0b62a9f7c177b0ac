//! Proves that the fast twin forwards open pairs. Otherwise a seed would compare two slow paths.
use std::ops::RangeFrom;

use anyhow::ensure;
use lab::inspect::{conntrack, has_tcx};
use lab::{Random, Result, wait};
use serde_json::Value;

use super::conversation::{Conversation, Flow, Operation, Protocol};
use super::twins::{Family, ORDINARY_PORT, Setup, Twins, wait_for_fast_path};
use super::{in_parallel, pick};

/// Fails unless a connection on each path leaves no conntrack entry, and the nodes count its
/// packets.
pub fn ensure_open_pairs(
    twins: &mut Twins,
    random: &mut Random,
    mut client_ports: RangeFrom<u16>,
) -> Result {
    let count = |state: &Value| state["open_packets"].as_u64();
    let counts = in_parallel(twins.fast_members().iter(), |member| {
        Ok(count(&wait_for_fast_path(member, |_| true)?))
    })?;
    let mut servers = vec![(0, "b1"), (2, "b3")];
    // Without tcx, the packets from a direct route take the slow path.
    if has_tcx()? || twins.setup == Setup::Encrypted {
        servers.push((1, "b2"));
    }
    for &(_, server) in &servers {
        let interface = twins.interfaces.iter().find(|it| it.container == server);
        let listener = (
            interface.unwrap().address(Family::draw(random)),
            ORDINARY_PORT,
        )
            .into();
        let protocol = pick(random, [Protocol::Tcp, Protocol::Udp]);
        // A busy machine can delay the renewal of the lease.
        wait::until(wait::TIMEOUT, "untracked connection", || {
            let flow = Flow {
                protocol,
                containers: ["a1", server],
                client_port: client_ports.next().unwrap(),
                destination: listener,
                listener,
                client_ttl: None,
            };
            ensure_untracked(twins, flow)
        })?;
    }
    let members = &*twins.fast_members();
    in_parallel(servers, |(node, _)| {
        wait_for_fast_path(&members[node], |state| count(state) > counts[node])
    })
    .map(drop)
}

fn ensure_untracked(twins: &mut Twins, flow: Flow) -> Result {
    // This also matches the second half of an entry that a reply has created.
    let ports = format!("sport={} dport={ORDINARY_PORT} ", flow.client_port);
    let mut conversation = Conversation::new(flow, [].into(), twins);
    let outcome = conversation.perform(Operation::Open)?;
    ensure!(outcome.is_ok(), "{outcome:?}");
    for member in twins.fast_members() {
        let entries = conntrack(member.node.space())?;
        let entry = entries.lines().find(|line| line.contains(&ports));
        ensure!(entry.is_none(), "{} has {entry:?}", member.node.name());
    }
    Ok(())
}
