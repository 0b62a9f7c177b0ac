//! `heddle policy`: which NetworkPolicies apply to the pods of this node, and its subcommands.

mod connection;
mod preview;
mod records;
mod suggest;

use std::fmt::Write;
use std::net::IpAddr;
use std::process::ExitCode;

use cli_common::output::{Failure, Format, Result, wrapped};
use diagnosis::client;
use itertools::Itertools;
use node_api::config::{Config, MembershipKind};
use policy::description::Description;
use policy::{ChainName, RuleSet, Verdict};

pub use self::connection::trace;
pub use self::preview::preview;
pub use self::suggest::suggest;

/// Without a subcommand.
pub async fn list(config: &Config, format: Format) -> Result {
    let description = request(config).await?;
    format.print(&description, text)?;
    Ok(ExitCode::SUCCESS)
}

async fn request(config: &Config) -> Result<Description> {
    let (status, body) = client::request(&config.run_dir, hyper::Method::GET, "/policy")
        .await
        .map_err(Failure::unavailable)?;
    if status == hyper::StatusCode::NOT_FOUND {
        let message = if config.membership == MembershipKind::Kubernetes {
            "this node does not enforce NetworkPolicies: set \"network_policy\" to true"
        } else {
            "this node does not enforce NetworkPolicies, which exist only with Kubernetes: `heddle networks` shows which containers reach each other"
        };
        return Err(Failure::unavailable(message));
    }
    Ok(serde_json::from_slice(&body)?)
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
