//! `heddle policy`: which NetworkPolicies apply to the pods of this node, and its subcommands.
//!
//! The daemon compiles the policies into *chains* of rules. A pod has an entry chain for each
//! direction in which it is isolated. A chain's `otherwise` verdict applies if none of its rules
//! match.

mod connection;
mod preview;
mod records;
mod suggest;

use std::process::ExitCode;

use cli_common::options::{self, PolicyCommand};
use cli_common::output::{Failure, Format, Result, wrapped_line};
use itertools::Itertools;
use local_node::client;
use node_api::config::{Config, MembershipKind};
use policy::description::Description;
use policy::{ChainName, RuleSet, Verdict};

pub async fn run(config: &Config, options: options::Policy) -> Result {
    match options.command {
        None => list(config, options.format).await,
        Some(PolicyCommand::Preview(options)) => preview::preview(options, config).await,
        Some(PolicyCommand::Suggest(options)) => suggest::suggest(options, config).await,
        Some(PolicyCommand::Trace {
            from,
            to,
            port,
            proto,
        }) => connection::trace(config, &from, &to, port, &proto).await,
    }
}

/// `heddle policy` without a subcommand.
async fn list(config: &Config, format: Format) -> Result {
    let description = request(config).await?;
    format.print(&description, text)?;
    Ok(ExitCode::SUCCESS)
}

/// The pods of this node and the rules for them, as the daemon enforces them.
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
    Ok(client::decode(&config.run_dir, &body).await?)
}

/// Describes what a chain allows by naming its policies and those of the chains it continues to.
/// Without a chain, everything is allowed.
fn describe_chain(rules: &RuleSet, chain: Option<&ChainName>) -> String {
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
    format!(
        "by the rules of {names}, others: {}",
        describe_chain(rules, next)
    )
}

/// For each pod, its addresses and the policies for each direction.
pub fn text(description: &Description, columns: usize) -> String {
    let rules = &description.rules;
    let mut text = String::new();
    for (pod, addresses) in &description.pods {
        text += &format!("{pod} ({})\n", addresses.iter().join(", "));
        for (direction, chains) in [("ingress", &rules.ingress), ("egress", &rules.egress)] {
            let chain = addresses.iter().find_map(|address| chains.get(address));
            let head = format!("{direction:>9}: ");
            text += &wrapped_line(columns, &head, &describe_chain(rules, chain));
        }
    }
    if description.pods.is_empty() {
        text.push_str("there are no pods on this node");
    }
    text
}
