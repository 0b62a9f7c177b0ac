//! The NetworkPolicies of both ends, which the daemons of their nodes evaluate.

use std::net::{IpAddr, SocketAddr};

use flows::{Answer, Question, Reason};
use netlink::nft;
use node_api::config::Config;
use node_host::tables::POLICY_TABLE;
use serde_json::json;

use super::result::{Hop, Packet, Trace};
use crate::client;

/// Adds the deciding policies to the trace of a packet that arrives. It ends where they refuse the packet, or cannot be evaluated.
pub async fn apply_policies(config: &Config, trace: &mut Trace, packet: Packet) {
    let has_rules = || {
        config.network_policy
            || !matches!(
                nft::Handle::new().and_then(|mut nft| nft.has_table(POLICY_TABLE)),
                Ok(false)
            )
    };
    if !trace.arrives || trace.src == trace.dst || !has_rules() {
        return;
    }
    let is_from_pod = trace.hops.first().is_some_and(|hop| hop.place == "pod");
    let protocol = trace
        .service
        .as_ref()
        .map(|service| service.protocol)
        .or(packet.protocol)
        .unwrap_or_default()
        .number();
    let is_masqueraded = trace.is_masqueraded || !is_from_pod && trace.service.is_some();
    let question = |server: IpAddr, port| Question {
        client: trace.src,
        server,
        protocol,
        port,
        is_masqueraded,
    };
    let mut hops = Vec::new();
    if let Some(service) = &mut trace.service {
        for (index, backend) in service
            .backends
            .iter_mut()
            .filter(|backend| backend.arrives.is_some())
            .enumerate()
        {
            let own = ask(
                config,
                question(backend.address.ip(), Some(backend.address.port())),
                is_from_pod,
            )
            .await;
            backend.arrives = Some(passes(&own));
            if index == 0 {
                hops = own;
            } else if passes(&hops) && !passes(&own) {
                // The further hops are those to the first backend.
                let common = trace
                    .hops
                    .iter()
                    .take_while(|hop| !hop.object.starts_with("backend "))
                    .count();
                trace.hops.truncate(common);
                hops = own;
            }
        }
    } else {
        hops = ask(config, question(trace.dst, packet.port), is_from_pod).await;
    }
    trace.arrives = passes(&hops);
    for hop in hops {
        let is_before = |other: &Hop| {
            other.place == hop.place
                && ![
                    "pod ",
                    "port ",
                    "veth ",
                    "vxlan ",
                    "nexthop",
                    "neighbour",
                    "FDB",
                ]
                .iter()
                .any(|kind| other.object.starts_with(kind))
        };
        let position = trace
            .hops
            .iter()
            .rposition(is_before)
            .map_or(trace.hops.len(), |last| last + 1);
        let is_lost = hop.problem.is_some();
        trace.hops.insert(position, hop);
        if is_lost {
            return trace.hops.truncate(position + 1);
        }
    }
}

fn passes(hops: &[Hop]) -> bool {
    hops.iter().all(|hop| hop.problem.is_none())
}

/// A node's policies do not apply to its own packets.
async fn ask(config: &Config, question: Question, is_from_pod: bool) -> Vec<Hop> {
    let query = form_urlencoded::Serializer::new(String::new())
        .append_pair("question", &json!(question).to_string())
        .finish();
    let answers = client::get_slowly::<(Answer, Option<(String, Answer)>)>(
        &config.run_dir,
        &format!("/cluster/answers?{query}"),
    )
    .await;
    let (own, other) = answers.map_or_else(
        |error| (Some(Answer::Unknown(error.to_string())), None),
        |(own, other)| (is_from_pod.then_some(own), other),
    );
    let answers = own
        .map(|answer| ("node".to_owned(), answer))
        .into_iter()
        .chain(other);
    answers
        .filter_map(|(place, answer)| hop(&place, answer, question))
        .collect()
}

/// `None` if no policy applies.
fn hop(place: &str, answer: Answer, Question { server, port, .. }: Question) -> Option<Hop> {
    let hop = |effect| Hop::new(place, "policies", effect).owned(true);
    let (reason, remedy) = match (answer, port) {
        (Answer::Allowed(by), _) => {
            return (by != Reason::default()).then(|| hop(format!("allowed by {by}")));
        }
        (Answer::Refused(by), Some(port)) => (
            format!(
                "a connection to {} is refused by {by}",
                SocketAddr::new(server, port)
            ),
            "change that policy, or add one that allows it; heddle policy preview shows the effect",
        ),
        (Answer::Refused(by), None) => (
            format!("some or all ports of {server} are refused by {by}"),
            "name the port with --port",
        ),
        (Answer::NotAdmitted(address), _) => (
            format!(
                "the node drops the packets of {address}, because Kubernetes has no such pod there"
            ),
            "create the pod again",
        ),
        (Answer::Unknown(cause), _) => (
            format!("it is unknown whether the policies allow the packet: {cause}"),
            "heddle policy trace on that node",
        ),
    };
    Some(hop(String::new()).lost(reason, remedy))
}
