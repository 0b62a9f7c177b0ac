//! `kubectl heddle version`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use cli_common::output::{Failure, Format, Result, print_error, wrapped};
use futures_util::{StreamExt, stream};
use itertools::Itertools;
use serde::Serialize;
use serde_json::Value;

use super::failure;
use super::runner::CONCURRENCY;
use crate::cluster::{Daemon, Daemons, Error};

#[derive(Serialize)]
struct Versions {
    plugin: &'static str,
    /// By node; `None` if the daemon does not respond.
    daemons: BTreeMap<String, Option<String>>,
}

pub async fn run(daemons: Option<&Daemons>, node: Option<&str>, format: Format) -> Result {
    let mut versions = Versions {
        plugin: env!("CARGO_PKG_VERSION"),
        daemons: BTreeMap::new(),
    };
    if let Some(daemons) = daemons {
        let asked = match node {
            Some(node) => daemons.on_each([node].into()).await,
            None => daemons.all().await,
        };
        let answers = stream::iter(asked.map_err(failure)?).map(|daemon| async move {
            let version = ask(daemons, &daemon)
                .await
                .inspect_err(|error| print_error(&format!("{}: {error}", daemon.node)));
            (daemon.node, version.unwrap_or_default())
        });
        versions.daemons = answers.buffered(CONCURRENCY).collect().await;
    }
    format.print(&versions, text)?;
    if versions.daemons.values().any(Option::is_none) {
        return Err(Failure::unavailable(
            "not all daemons respond: see kubectl heddle doctor",
        ));
    }
    Ok(ExitCode::SUCCESS)
}

async fn ask(daemons: &Daemons, daemon: &Daemon) -> std::result::Result<Option<String>, Error> {
    let output = daemons
        .exec(daemon, &["version", "--json"].map(String::from))
        .await?
        .output()
        .await?;
    Ok(serde_json::from_slice::<Value>(&output.stdout)?["daemon"]
        .as_str()
        .map(str::to_owned))
}

fn text(Versions { plugin, daemons }: &Versions, columns: usize) -> String {
    let groups = daemons
        .iter()
        .map(|(node, version)| (version.as_deref().unwrap_or("unknown"), node))
        .into_group_map();
    let mut lines = groups.iter().sorted().map(|(version, nodes)| {
        wrapped(
            columns,
            &format!("daemon {version} on "),
            &nodes.iter().join(", "),
        )
    });
    format!("plugin {plugin}\n{}", lines.join("\n"))
}
