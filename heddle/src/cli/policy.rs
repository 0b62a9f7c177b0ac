//! `heddle policy`: which NetworkPolicies apply to the pods of this node, and what they decide about a connection.

use std::fmt::Write;
use std::net::IpAddr;
use std::process::ExitCode;

use heddle::client;
use itertools::Itertools;
use overlay_daemon::config::Config;
use overlay_daemon::policy::Description;
use policy::{ChainName, Decision, Direction, Protocol, Rule, RuleSet, Verdict};

use super::output::{Failure, Format, Result, exit_code, print, wrapped};

/// Without a subcommand.
pub async fn list(config: &Config, format: Format) -> Result {
    let description = request(config).await?;
    format.print(&description, text)?;
    Ok(ExitCode::SUCCESS)
}

/// `heddle policy trace`.
pub async fn trace(
    config: &Config,
    [from, to]: [&str; 2],
    port: Option<u16>,
    protocol: &str,
) -> Result {
    let protocol = Protocol::from_name(&protocol.to_uppercase())
        .ok_or_else(|| Failure::new(format!("{protocol} is no protocol: use tcp, udp or sctp")))?;
    let description = request(config).await?;
    let (source, destination) = (addresses(&description, from)?, addresses(&description, to)?);
    let pairs = source.iter().cartesian_product(&destination);
    let pairs: Vec<_> = pairs
        .filter(|(source, destination)| source.is_ipv4() == destination.is_ipv4())
        .collect();
    if pairs.is_empty() {
        let message = format!("{from} and {to} have no address of the same family");
        return Err(Failure::new(message));
    }
    let mut is_allowed = true;
    for (source, destination) in pairs {
        // ICMP and other protocols without ports are compared with rules for all ports only.
        let protocol = port.map(|_| protocol);
        let rules = &description.rules;
        let decision = rules.decide(*source, *destination, protocol, port);
        is_allowed &= decision.is_allowed();
        print(&format!(
            "{source} -> {destination}: {}",
            explain(&decision)
        ))?;
    }
    Ok(exit_code(is_allowed))
}

async fn request(config: &Config) -> Result<Description> {
    let (status, body) = client::request(&config.run_dir, hyper::Method::GET, "/policy")
        .await
        .map_err(Failure::unavailable)?;
    if status == hyper::StatusCode::NOT_FOUND {
        let message = "this node does not enforce NetworkPolicies: set \"network_policy\" to true";
        return Err(Failure::unavailable(message));
    }
    Ok(serde_json::from_slice(&body)?)
}

fn addresses(description: &Description, name: &str) -> Result<Vec<IpAddr>> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    description.pods.get(name).cloned().ok_or_else(|| {
        Failure::new(format!(
            "there is no pod {name} on this node: use NAMESPACE/NAME, or an address for pods of other nodes"
        ))
    })
}

fn explain(decision: &Decision) -> String {
    match decision {
        Decision::Allowed { egress, ingress } => {
            let by = |direction: &str, rule: &Option<Rule>| match rule {
                Some(rule) => format!("{direction} allowed by {}", rule.policy),
                None => format!("{direction} not restricted on this node"),
            };
            format!("{}, {}", by("egress", egress), by("ingress", ingress))
        }
        Decision::Refused {
            direction,
            rule,
            policies,
        } => {
            let direction = name(*direction);
            match rule {
                Some(rule) => format!("refused: {direction} denied by {}", rule.policy),
                None => format!(
                    "refused: no {direction} rule of {} matches",
                    policies.iter().join(", ")
                ),
            }
        }
        Decision::Pending { direction, policy } => format!(
            "pending: an {} rule of {policy} needs the pods of other nodes, which the API server has not listed yet; new connections are dropped until then",
            name(*direction)
        ),
    }
}

fn name(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "ingress",
        Direction::Egress => "egress",
    }
}

/// What decides about connections, in the order of evaluation.
fn policies(rules: &RuleSet, chain: Option<&ChainName>) -> String {
    let Some(chain) = chain.and_then(|name| rules.chains.get(name)) else {
        return "all".to_owned();
    };
    let names = chain.policies.iter().join(", ");
    let next = match &chain.otherwise {
        Verdict::Refuse | Verdict::Deny | Verdict::Pending => {
            return format!("only as allowed by {names}");
        }
        Verdict::Allow => None,
        Verdict::Continue(next) => Some(next),
    };
    format!("by the rules of {names}, others: {}", policies(rules, next))
}

/// A line for each pod.
pub fn text(description: &Description, columns: usize) -> String {
    let rules = &description.rules;
    let mut text = String::new();
    for (pod, addresses) in &description.pods {
        let chain = |chains: &std::collections::BTreeMap<IpAddr, ChainName>| {
            let chain = addresses.iter().find_map(|address| chains.get(address));
            policies(rules, chain)
        };
        let _ = writeln!(text, "{pod} ({})", addresses.iter().join(", "));
        for (direction, chains) in [("ingress", &rules.ingress), ("egress", &rules.egress)] {
            let _ = writeln!(
                text,
                "{}",
                wrapped(columns, &format!("{direction:>9}: "), &chain(chains))
            );
        }
    }
    if description.pods.is_empty() {
        text.push_str("there are no pods on this node");
    }
    text
}
