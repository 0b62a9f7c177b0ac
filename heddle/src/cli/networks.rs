//! `heddle networks`: the networks of all nodes, with their containers.

use std::process::ExitCode;

use cli_common::output::{Format, Result, table};
use diagnosis::api::call;
use hyper::Method;
use itertools::Itertools;
use node_api::config::Config;
use node_api::socket::networks::{ListedNetwork, PATH};

pub async fn run(config: &Config, format: Format) -> Result {
    let networks: Vec<ListedNetwork> = call(config, Method::GET, PATH).await?;
    format.print(&networks[..], text)?;
    Ok(ExitCode::SUCCESS)
}

fn text(networks: &[ListedNetwork], columns: usize) -> String {
    let mut rows = vec![["NETWORK", "CONTAINER", "NODE", "ADDRESSES"].map(str::to_owned)];
    for ListedNetwork { name, containers } in networks {
        rows.extend(containers.iter().map(|container| {
            let internal = container.internal.then(|| "internal".to_owned());
            let ports = container
                .ports
                .as_ref()
                .map(|it| format!("ports {}", it.join(",")));
            let note = match internal.into_iter().chain(ports).join(", ") {
                notes if notes.is_empty() => notes,
                notes => format!(" ({notes})"),
            };
            [
                format!("{name}{note}"),
                container.name.clone(),
                container.node.clone(),
                container.addresses.iter().join(", "),
            ]
        }));
    }
    table(columns, &rows)
}
