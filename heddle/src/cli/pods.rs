//! `heddle pods`: the pods of this node as a table.

use std::process::ExitCode;

use cli_common::output::{Format, Result, table};
use diagnosis::pods::{Pod, pods};
use itertools::Itertools;
use node_api::config::Config;

/// Container ids are shortened to this length, which `heddle trace` accepts.
const ID_LENGTH: usize = 12;

pub fn run(config: &Config, format: Format) -> Result {
    format.print(&pods(config)?[..], text)?;
    Ok(ExitCode::SUCCESS)
}

pub fn text(pods: &[Pod], columns: usize) -> String {
    let header = ["POD", "INTERFACE", "ADDRESSES", "PORTS"].map(str::to_owned);
    let rows = pods.iter().map(|pod| {
        let short_id = || pod.container.chars().take(ID_LENGTH).collect();
        [
            pod.name.clone().unwrap_or_else(short_id),
            pod.interface.clone().unwrap_or_default(),
            pod.addresses.iter().join(", "),
            pod.ports.iter().join(", "),
        ]
    });
    table(columns, &[header].into_iter().chain(rows).collect_vec())
}
