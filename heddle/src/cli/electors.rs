//! `heddle electors` and `heddle gossip-key`.

use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use cli_common::output::{Failure, Format, Result, print, print_error, table, wrapped};
use diagnosis::client;
use hyper::Method;
use itertools::Itertools;
use node_api::config::{Config, MembershipKind};
use node_api::socket::electors::{
    ChangeState, ElectorsStatus, RotationProgress, Verb, count_changes,
};
use overlay_daemon::inspect::keys_in_force;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::Settings;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command waits for the handover of the grants.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);
const RISK: &str = "warning: the grants are rebuilt from what the nodes hold, and the CIDRs of absent nodes stay \
reserved. If the lost electors still run elsewhere, both parts can give away the same CIDR; when they meet, one node loses it, \
and its containers have to be recreated.";
const FORCE_QUESTION: &str = "--force is only for electors that are lost for good. If they are merely switched off or cut off from this \
node, two nodes can get the same CIDR. Are the electors lost for good? Type yes to continue:";
const ROTATION: &str = "/gossip-key/rotation";

#[derive(Debug, Subcommand)]
pub enum GossipCommand {
    /// Show the nodes that grant node CIDRs, or change them for the whole cluster
    Electors {
        #[command(subcommand)]
        change: Option<Change>,
        #[command(flatten)]
        format: Format,
    },
    /// Show the key that encrypts gossip, or replace it on all nodes
    #[command(subcommand)]
    GossipKey(KeyCommand),
}

#[derive(Debug, Subcommand)]
pub enum Change {
    /// Make these nodes the electors
    Set {
        /// Names or addresses of 1, 3 or 5 nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
        /// Only if the majority of the current electors is lost for good, not just cut off: rebuild the grants from what the nodes hold
        #[arg(long)]
        force: bool,
        /// Do not ask for a confirmation of --force on a terminal
        #[arg(long, requires = "force")]
        yes: bool,
    },
    /// Add nodes to the electors
    Add {
        /// Names or addresses of running nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Remove nodes from the electors
    Remove {
        /// Names or addresses of electors
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Print the secrets in force on this node, one per line; the first one encrypts
    Show,
    /// Replace the key on all nodes, or finish a replacement that was interrupted
    Rotate {
        /// Leave out nodes that are down; they cannot return until `heddle join` or their configuration gives them the new key
        #[arg(long)]
        force: bool,
    },
}

impl GossipCommand {
    pub(super) async fn run(self, settings: &Settings) -> Result {
        let config = settings.load()?;
        if config.membership != MembershipKind::Gossip {
            return Err(Failure::new(
                "\"membership\" is not \"gossip\", so this cluster has neither electors nor a gossip key",
            ));
        }
        match self {
            Self::Electors { change, format } => {
                let status = match change {
                    None => show(&config).await?,
                    Some(change) => change_electors(&config, change).await?,
                };
                format.print(&status, text)?;
            }
            Self::GossipKey(KeyCommand::Show) => {
                let keys = keys_in_force(&config)?;
                print(&keys.iter().map(|key| key.reveal()).join("\n"))?;
            }
            Self::GossipKey(KeyCommand::Rotate { force }) => {
                rotate(&config, if force { "?force" } else { "" }).await?;
                print(
                    "the gossip key is replaced: `heddle gossip-key show` prints it\nearlier tokens have ended, except on nodes with version 0.1.0",
                )?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns when the new electors no longer need the old ones.
async fn change_electors(config: &Config, change: Change) -> Result<ElectorsStatus> {
    let path = match change {
        Change::Set {
            nodes,
            force: false,
            ..
        } => Verb::Set.path(&nodes),
        Change::Set { nodes, yes, .. } => {
            if !yes {
                confirm_force()?;
            }
            Verb::Force.path(&nodes)
        }
        Change::Add { nodes } => Verb::Add.path(&nodes),
        Change::Remove { nodes } => Verb::Remove.path(&nodes),
    };
    let before = show(config).await?;
    let result = propose(config, &path, &before).await;
    // The nodes may have been choosing electors at the same time.
    let is_busy = |now: ElectorsStatus| {
        now.automatic
            && (now.number != before.number
                || [&before, &now]
                    .iter()
                    .any(|it| it.change != ChangeState::Complete))
    };
    if result.is_err() && show(config).await.is_ok_and(is_busy) {
        return propose(config, &path, &completed(config).await?).await;
    }
    result
}

/// Asks a person at a terminal. A script is not asked.
fn confirm_force() -> Result<()> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(());
    }
    print_error(FORCE_QUESTION);
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    if ["yes", "y"].contains(&answer.trim().to_lowercase().as_str()) {
        return Ok(());
    }
    Err(Failure::new(
        "the electors are unchanged: `heddle doctor` shows why they do not answer",
    ))
}

/// Passes this node's seat on, if the nodes choose the electors. After a failure, the daemon refuses to leave, and says why.
pub(super) async fn resign(config: &Config) {
    if show(config).await.is_ok_and(|status| status.automatic)
        && completed(config).await.is_ok()
        && call::<()>(config, Method::POST, "/resign").await.is_ok()
    {
        let _ = completed(config).await;
    }
}

async fn show(config: &Config) -> Result<ElectorsStatus> {
    call(config, Method::GET, "/electors").await
}

async fn completed(config: &Config) -> Result<ElectorsStatus> {
    let started = Instant::now();
    loop {
        let status = show(config).await?;
        if status.change == ChangeState::Complete {
            return Ok(status);
        }
        if started.elapsed() > HANDOVER_TIMEOUT {
            return Err(Failure::new(
                "the change is not complete yet: keep the old and the new electors running until `heddle electors` shows that the list is in force",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn propose(config: &Config, path: &str, before: &ElectorsStatus) -> Result<ElectorsStatus> {
    let wanted: Vec<SocketAddr> = call(config, Method::POST, path).await?;
    let status = completed(config).await?;
    if count_changes(status.number).0 > count_changes(before.number).0 {
        print_error(RISK);
    }
    let addresses = || status.electors.iter().map(|elector| &elector.address);
    if addresses().sorted().eq(wanted.iter().sorted()) {
        Ok(status)
    } else if status.number == before.number {
        Err(Failure::new(
            "the electors are unchanged, because a new one or a majority of the current ones has not answered: check that they run and show the same `heddle electors`, and repeat the command",
        ))
    } else {
        Err(Failure::new(format!(
            "another command has changed the electors to {} first: repeat this one if it still applies",
            addresses().join(", ")
        )))
    }
}

fn text(status: &ElectorsStatus, columns: usize) -> String {
    let mut rows = vec![["ELECTOR", "ADDRESS", "STATE"].map(str::to_owned)];
    rows.extend(status.electors.iter().map(|elector| {
        let node = elector.node.as_deref().unwrap_or("-");
        let state = if elector.up { "up" } else { "down" };
        [node, &elector.address.to_string(), state].map(str::to_owned)
    }));
    let state = match status.change {
        ChangeState::Proposed => "is about to be replaced",
        ChangeState::Handover => "is not in force yet: its electors are copying the grants",
        ChangeState::Complete => "is in force",
    };
    let version = match count_changes(status.number) {
        (0, 0) => "from the configuration".to_owned(),
        (0, changes) => format!("version {changes}"),
        (forced, changes) => format!("version {changes} after recovery {forced}"),
    };
    let mut summary = format!("this list ({version}) {state}");
    if status.automatic {
        summary += "; the nodes choose up to three electors by themselves";
    }
    if status.electors.len().is_multiple_of(2) {
        summary += "; an even number of electors tolerates no more failures than one fewer";
    }
    table(columns, &rows) + &wrapped(columns, "", &summary)
}

/// Removes a node, and replaces the gossip key without it. Nodes that are down get the key when they return.
pub(super) async fn expel(config: &Config, node: &str) -> Result<()> {
    call::<()>(config, Method::POST, &format!("/expel/{node}")).await?;
    print(&format!("{node} is removed from the cluster"))?;
    // The first rotation may finish an interrupted one, whose key the node knows.
    for _ in 0..2 {
        rotate(config, "?defer").await.inspect_err(|_| {
            print_error(&format!(
                "warning: {node} still knows the gossip key, and can return under another name"
            ));
        })?;
    }
    Ok(())
}

/// `query` says what becomes of the nodes that are down.
async fn rotate(config: &Config, query: &str) -> Result<()> {
    call::<()>(config, Method::POST, &format!("{ROTATION}{query}")).await?;
    let cause = loop {
        match call(config, Method::GET, ROTATION).await? {
            RotationProgress::Running => sleep(POLL_INTERVAL).await,
            RotationProgress::Done => return Ok(()),
            RotationProgress::Stalled(nodes) => {
                break format!("no confirmation from {}", nodes.join(", "));
            }
            RotationProgress::Idle => break "the daemon has restarted".to_owned(),
        }
    };
    Err(Failure::new(format!(
        "the gossip key is not replaced yet: {cause}: repeat the command when all daemons run"
    )))
}

async fn call<T: DeserializeOwned>(config: &Config, method: Method, path: &str) -> Result<T> {
    let response = client::request(&config.run_dir, method, path).await;
    match response.map_err(Failure::unavailable)? {
        (status, body) if status.is_success() => Ok(serde_json::from_slice(&body)?),
        (status, body) if body.is_empty() => Err(Failure::new(format!(
            "the daemon responded {status}: restart it, so that it has the version of this command"
        ))),
        (_, body) => Err(Failure::new(String::from_utf8_lossy(&body))),
    }
}
