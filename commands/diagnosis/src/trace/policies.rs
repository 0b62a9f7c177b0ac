//! Applies both ends' NetworkPolicies to a trace. The daemon on each end's node evaluates them.
//!
//! The local daemon answers a [`Question`] for this node, and passes it on to the destination's
//! node. Each answer in which a policy decides becomes a hop, which is inserted into the finished
//! trace.

use std::net::SocketAddr;

use flows::{Answer, Question, Reason};
use local_node::client;
use netlink::nft;
use node_api::config::Config;
use node_host::tables::POLICY_TABLE;
use serde_json::json;

use super::result::{Hop, HopKind, Packet, Trace};
use super::service::Sender;

/// Adds hops for the deciding policies, provided that the packet would otherwise arrive. The trace
/// is cut off where a policy refuses the packet or cannot be evaluated.
pub async fn apply_policies(config: &Config, trace: &mut Trace, packet: Packet) {
    if !trace.arrives || trace.src == trace.dst || !may_have_policies(config) {
        return;
    }
    let sender = if trace.starts_in_pod() {
        Sender::Pod
    } else {
        Sender::Node
    };
    let protocol = trace.protocol(packet);
    // For the node's own connection to a Service, a backend on another node is assumed to see this
    // node's overlay address, as after masquerading.
    let is_from_node_to_service = sender == Sender::Node && trace.service.is_some();
    let question = Question {
        client: trace.src,
        server: trace.dst,
        protocol: protocol.number(),
        port: packet.port,
        is_masqueraded: trace.is_masqueraded || is_from_node_to_service,
    };
    let policy_hops = if trace.service.is_some() {
        apply_to_backends(config, trace, question, sender).await
    } else {
        ask(config, question, sender).await
    };
    trace.arrives = passes(&policy_hops);
    insert_hops(&mut trace.hops, policy_hops);
}

/// Whether the node might enforce policies. The daemon may get the setting from its environment,
/// which this command doesn't share, so we also look for its table.
fn may_have_policies(config: &Config) -> bool {
    if config.network_policy {
        return true;
    }
    let has_table = nft::Handle::new().and_then(|mut nft| nft.has_table(POLICY_TABLE));
    // If nftables cannot be read, ask the daemon anyway.
    has_table.unwrap_or(true)
}

/// Asks `question` for each traced backend of the Service, and records whether the packet arrives
/// there. Returns the policy hops for the first refused backend or, if none is refused, for the
/// first backend.
async fn apply_to_backends(
    config: &Config,
    trace: &mut Trace,
    question: Question,
    sender: Sender,
) -> Vec<Hop> {
    let backends = trace
        .service
        .iter_mut()
        .flat_map(|service| &mut service.backends);
    let traced: Vec<_> = backends
        .filter(|backend| backend.arrives.is_some())
        .collect();
    let mut kept = Vec::new();
    for (index, backend) in traced.into_iter().enumerate() {
        let about_backend = Question {
            server: backend.address.ip(),
            port: Some(backend.address.port()),
            ..question
        };
        let hops = ask(config, about_backend, sender).await;
        backend.arrives = Some(passes(&hops));
        if index == 0 {
            kept = hops;
        } else if passes(&kept) && !passes(&hops) {
            // The trace's hops lead to the first backend, so only the hops before the backend
            // choice apply to this one.
            let common = trace
                .hops
                .iter()
                .take_while(|hop| hop.kind != HopKind::Backend)
                .count();
            trace.hops.truncate(common);
            kept = hops;
        }
    }
    kept
}

/// Inserts each policy's hop among the hops of its node, and removes all hops after one that
/// refuses the packet.
fn insert_hops(hops: &mut Vec<Hop>, policy_hops: Vec<Hop>) {
    for policy_hop in policy_hops {
        // If the trace has no hop on that node, the policy's hop comes last.
        let last_before = hops.iter().rposition(|hop| {
            let is_after = matches!(
                hop.kind,
                HopKind::Delivery | HopKind::OwnVxlan | HopKind::Vacancy
            );
            hop.place == policy_hop.place && !is_after
        });
        let position = last_before.map_or(hops.len(), |last| last + 1);
        let is_lost = policy_hop.problem.is_some();
        hops.insert(position, policy_hop);
        if is_lost {
            hops.truncate(position + 1);
            return;
        }
    }
}

fn passes(hops: &[Hop]) -> bool {
    hops.iter().all(|hop| hop.problem.is_none())
}

/// The daemon's response: this node's answer and, if the destination is on another node, that
/// node's name and answer.
type Answers = (Answer, Option<(String, Answer)>);

/// Asks the daemon about a connection. Returns a hop for each node on which a policy decides, this
/// node first.
async fn ask(config: &Config, question: Question, sender: Sender) -> Vec<Hop> {
    let query = form_urlencoded::Serializer::new(String::new())
        .append_pair("question", &json!(question).to_string())
        .finish();
    let path = format!("/cluster/answers?{query}");
    let mut hops = Vec::new();
    match client::get_slowly::<Answers>(&config.run_dir, &path).await {
        Ok((own_answer, of_destination)) => {
            // A node's policies do not apply to its own packets.
            if sender == Sender::Pod {
                hops.extend(hop("node", own_answer, question));
            }
            if let Some((node, answer)) = of_destination {
                hops.extend(hop(&node, answer, question));
            }
        }
        Err(error) => hops.extend(hop("node", Answer::Unknown(error.to_string()), question)),
    }
    hops
}

/// Builds the hop for the answer from node `place`. Returns `None` if no policy applies.
fn hop(place: &str, answer: Answer, Question { server, port, .. }: Question) -> Option<Hop> {
    let hop = |effect| Hop::new(place, "policies", effect).of_heddle();
    let kind = match answer {
        Answer::Unknown(_) => HopKind::Other,
        _ => HopKind::Refusal,
    };
    let (reason, remedy) = match (answer, port) {
        // The default reason names no policy.
        (Answer::Allowed(by), _) if by == Reason::default() => return None,
        (Answer::Allowed(by), _) => return Some(hop(format!("allowed by {by}"))),
        (Answer::Refused(by), Some(port)) => (
            format!(
                "a connection to {} is refused by {by}",
                SocketAddr::new(server, port)
            ),
            "change that policy, or add one that allows it; heddle policy preview shows the effect",
        ),
        (Answer::Refused(by), None) => (
            format!("some or all ports of {server} are refused by {by}"),
            "specify the port with --port",
        ),
        (Answer::NotAdmitted(address), _) => (
            format!(
                "the node drops the packets of {address}, because Kubernetes has no such pod there"
            ),
            "create the pod again",
        ),
        (Answer::Unknown(cause), _) => (
            format!("it is unknown whether the policies allow the packet: {cause}"),
            "heddle policy trace FROM TO on that node",
        ),
    };
    Some(hop(String::new()).with_kind(kind).lost(reason, remedy))
}
