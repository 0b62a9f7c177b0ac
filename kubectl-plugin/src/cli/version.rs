//! `kubectl heddle version`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use base::lenient;
use cli_common::output::{Failure, Format, Result, print_error, wrapped};
use futures_util::{StreamExt, stream};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::failure;
use super::runner::CONCURRENCY;
use crate::cluster::{Daemon, Daemons, Error};

#[derive(Serialize)]
struct Versions {
    plugin: &'static str,
    /// Each node's daemon version, or `None` if its daemon doesn't respond.
    daemons: BTreeMap<String, Option<String>>,
}

/// The output of `heddle version --json`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeVersions {
    #[serde(deserialize_with = "lenient::field")]
    daemon: Option<String>,
}

/// Prints the plugin's version. If `daemons` is given, also prints the version of the daemon on
/// `node`, or of all daemons.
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
            let version = match ask(daemons, &daemon).await {
                Ok(version) => version,
                Err(error) => {
                    print_error(&format!("{}: {error}", daemon.node));
                    None
                }
            };
            (daemon.node, version)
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

/// The version of a running daemon; `None` if the daemon does not respond to the command in its
/// container.
async fn ask(daemons: &Daemons, daemon: &Daemon) -> std::result::Result<Option<String>, Error> {
    let arguments = ["version", "--json"].map(String::from);
    let output = daemons.output(daemon, &arguments).await?;
    let versions: NodeVersions = serde_json::from_slice(&output.stdout)?;
    Ok(versions.daemon)
}

/// Formats one line for the plugin, and one line per daemon version listing the nodes that run it.
fn text(Versions { plugin, daemons }: &Versions, columns: usize) -> String {
    let nodes_by_version = daemons
        .iter()
        .map(|(node, version)| (version.as_deref().unwrap_or("unknown"), node))
        .into_group_map();
    let mut lines = nodes_by_version.iter().sorted().map(|(version, nodes)| {
        wrapped(
            columns,
            &format!("daemon {version} on "),
            &nodes.iter().join(", "),
        )
    });
    format!("plugin {plugin}\n{}", lines.join("\n"))
}
