//! `heddle policy suggest`: NetworkPolicies that allow what a namespace has been observed to do.

use std::net::IpAddr;
use std::process::ExitCode;

use cli_common::manifests;
use cli_common::options::Suggest;
use cli_common::output::{Failure, Result, print};
use flows::Suggestion;
use itertools::Itertools;
use node_api::config::Config;

use super::connection::local_addresses;
use super::records;

pub async fn suggest(options: Suggest, config: &Config) -> Result {
    let objects = records::objects(config).await?;
    let wanted = options.namespace.filter(|_| !options.all_namespaces);
    if let Some(namespace) = wanted.as_ref().filter(|name| !objects.has_namespace(name)) {
        return Err(Failure::invalid_input(format!(
            "there is no namespace {namespace:?}: kubectl get namespaces shows the names"
        )));
    }
    let ((pods, mut listing), mut surroundings) = tokio::try_join!(
        records::traffic(config, options.period),
        records::surroundings(config)
    )?;
    if !options.domains {
        listing.flows.iter_mut().for_each(|flow| flow.dns = None);
    }
    (_, surroundings.dns_caches) = local_addresses()?;
    surroundings
        .dns_caches
        .retain(|address| !matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()));
    let (mut files, mut problem) = (Vec::new(), None);
    let names = objects.namespaces.iter().map(|namespace| &namespace.name);
    for name in names
        .filter(|name| wanted.as_ref().is_none_or(|wanted| wanted == *name))
        .sorted()
    {
        let suggestion = Suggestion::new(name, &objects, &pods, &listing, &surroundings);
        // Without flows, the result would only cut the namespace off.
        if suggestion.flows > 0 {
            files.push(manifests::write(name, &suggestion)?);
        }
        problem = suggestion.basis.problems.into_iter().next();
    }
    if files.is_empty() {
        let place = wanted.map_or("any namespace".into(), |name| {
            format!("the namespace {name}")
        });
        let remedy = problem
            .as_deref()
            .unwrap_or("let its workloads run, then try again");
        return Err(Failure::unavailable(format!(
            "no allowed connection of {place} has been recorded: {remedy}"
        )));
    }
    print(&files.join("\n---\n"))?;
    problem.map_or(Ok(ExitCode::SUCCESS), |problem| {
        Err(Failure::unavailable(format!(
            "the suggestion is incomplete: {problem}"
        )))
    })
}
