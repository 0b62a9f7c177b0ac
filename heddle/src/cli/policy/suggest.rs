//! `heddle policy suggest`: NetworkPolicies that allow what a namespace has been observed to do.

use std::net::IpAddr;
use std::process::ExitCode;

use clap::Args;
use flows::Suggestion;
use heddle::manifests;
use model::config::Config;

use super::connection::local_addresses;
use super::records;
use crate::cli::output::{Failure, Result, print};
use crate::cli::period::Period;

#[derive(Debug, Args)]
pub struct SuggestArgs {
    /// The namespace of the pods
    #[arg(short, long)]
    namespace: String,
    #[command(flatten)]
    period: Period,
}

impl SuggestArgs {
    pub async fn run(self, config: &Config) -> Result {
        let namespace = &self.namespace;
        let objects = records::objects(config).await?;
        if !objects.has_namespace(namespace) {
            return Err(Failure::invalid_input(format!(
                "there is no namespace {namespace:?}: kubectl get namespaces shows the names"
            )));
        }
        let (pods, listing) = records::traffic(config, self.period).await?;
        let (_, mut dns_caches) = local_addresses()?;
        dns_caches
            .retain(|address| !matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()));
        let suggestion = Suggestion::new(namespace, &objects, &pods, &listing, &dns_caches);
        let problem = suggestion.basis.problems.first();
        // Applied, the result would only cut the namespace off.
        if suggestion.flows == 0 {
            let remedy = problem.map_or("let its workloads run, then try again", String::as_str);
            return Err(Failure::unavailable(format!(
                "no allowed connection of the namespace {namespace} has been recorded: {remedy}"
            )));
        }
        print(&manifests::write(namespace, &suggestion)?)?;
        problem.map_or(Ok(ExitCode::SUCCESS), |problem| {
            Err(Failure::unavailable(format!(
                "the suggestion is incomplete: {problem}"
            )))
        })
    }
}
