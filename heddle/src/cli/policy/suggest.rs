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

/// Prints the suggested policies for one namespace, or for each that has allowed flows. If the
/// records are incomplete, it fails after printing them.
pub async fn suggest(options: Suggest, config: &Config) -> Result {
    let objects = records::objects(config).await?;
    let wanted = if options.all_namespaces {
        None
    } else {
        options.namespace
    };
    if let Some(namespace) = &wanted
        && !objects.has_namespace(namespace)
    {
        return Err(Failure::invalid_input(format!(
            "there is no namespace {namespace:?}: kubectl get namespaces shows the names"
        )));
    }
    let (traffic, mut surroundings) = tokio::try_join!(
        records::traffic(config, options.period),
        records::surroundings(config)
    )?;
    let (pods, mut listing) = traffic;
    if !options.domains {
        // Drop the domain names, so that external hosts are allowed by address.
        for flow in &mut listing.flows {
            flow.dns = None;
        }
    }
    surroundings.dns_caches = dns_cache_addresses()?;

    let mut names = objects
        .namespaces
        .iter()
        .map(|namespace| &namespace.name)
        .sorted()
        .collect_vec();
    if let Some(wanted) = &wanted {
        names.retain(|name| *name == wanted);
    }
    let mut files = Vec::new();
    let mut problem = None;
    for name in names {
        let suggestion = Suggestion::new(name, &objects, &pods, &listing, &surroundings);
        // Without flows, the result would only cut the namespace off.
        if suggestion.flows > 0 {
            files.push(manifests::write(name, &suggestion)?);
        }
        // The problems concern the whole cluster's records, so they are the same for every
        // namespace.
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
    match problem {
        Some(problem) => Err(Failure::unavailable(format!(
            "the suggestion is incomplete: {problem}"
        ))),
        None => Ok(ExitCode::SUCCESS),
    }
}

/// The addresses of NodeLocal DNSCache on this node, without the IPv6 link-local address that any
/// interface has.
fn dns_cache_addresses() -> Result<Vec<IpAddr>> {
    let mut addresses = local_addresses()?.dns_cache;
    addresses.retain(|address| !matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()));
    Ok(addresses)
}
