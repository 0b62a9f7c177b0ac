//! `heddle electors` and `heddle gossip-key`, and the steps of `heddle forget --stolen` that
//! concern electors and keys.
//!
//! Each change is a request to the local daemon, which spreads it by gossip. The command then polls
//! the daemon until the change is complete.
//!
//! The electors vote on which node gets which pod CIDR, and a *grant* is an elector's consent.
//! When the elector list changes, the new electors copy the grants in a *handover*. A list is
//! *automatic* if the nodes choose it themselves. Its `number` changes with every update, and
//! encodes how many forced and ordinary changes there have been; `count_changes` decodes it.

use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use cli_common::output::{Failure, Format, Result, print, print_error, table, wrapped};
use hyper::Method;
use itertools::Itertools;
use node_api::config::{Config, MembershipKind};
use node_api::socket::electors::{
    ChangeState, ElectorsStatus, RotationProgress, Verb, count_changes,
};
use overlay_daemon::inspect::applied_keys;
use tokio::time::sleep;

use super::Settings;
use super::api::call;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command waits for the handover of the grants.
pub(super) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Printed after a forced change of the electors.
const FORCE_WARNING: &str = "warning: the grants are rebuilt from what the nodes hold, and the subnets of absent nodes stay \
reserved. If the lost electors still run elsewhere, both parts can give away the same subnet; when they reconnect, one node loses it, \
and its containers have to be recreated.";
const FORCE_QUESTION: &str = "--force is only for electors that are lost for good. If they are merely switched off or cut off from this \
node, two nodes can get the same subnet. Are the electors lost for good? Type yes to continue:";
/// The daemon's route for starting a gossip key rotation (POST) and reading its progress (GET).
const ROTATION: &str = "/gossip-key/rotation";

#[derive(Debug, Subcommand)]
pub enum GossipCommand {
    /// Show the electors (the nodes that assign subnets), or change them for the whole cluster
    Electors {
        #[command(subcommand)]
        change: Option<Change>,
        #[command(flatten)]
        format: Format,
    },
    /// Show the gossip key (the cluster's shared secret), or rotate it on all nodes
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
        /// Rebuild the grants from the subnets that the nodes hold. Use this only if the quorum (a
        /// majority of the electors) is lost permanently, not just unreachable
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation with --force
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
    /// Print the keys that this node uses, one per line; the first one encrypts
    Show,
    /// Rotate the key on all nodes, or finish an interrupted rotation
    Rotate {
        /// Skip nodes that are down; they cannot reconnect until they get the new key from `heddle
        /// join` or their configuration file
        #[arg(long)]
        force: bool,
    },
}

/// How a gossip key rotation treats nodes that are down.
#[derive(Clone, Copy, Debug)]
enum DownNodes {
    /// The rotation needs all nodes.
    Wait,
    /// The nodes that are down do not get the new key.
    Exclude,
    /// The nodes that are down get the new key when they return.
    Defer,
}

impl DownNodes {
    /// The query string for [`ROTATION`].
    fn query(self) -> &'static str {
        match self {
            Self::Wait => "",
            Self::Exclude => "?force",
            Self::Defer => "?defer",
        }
    }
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
                    None => request_status(&config).await?,
                    Some(change) => change_electors(&config, change).await?,
                };
                format.print(&status, text)?;
            }
            Self::GossipKey(KeyCommand::Show) => {
                let keys = applied_keys(&config)?;
                print(&keys.iter().map(|key| key.reveal()).join("\n"))?;
            }
            Self::GossipKey(KeyCommand::Rotate { force }) => {
                let down_nodes = if force {
                    DownNodes::Exclude
                } else {
                    DownNodes::Wait
                };
                rotate_key(&config, down_nodes).await?;
                print(
                    "the gossip key is replaced: `heddle gossip-key show` prints it\nall existing tokens are revoked",
                )?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Changes the electors, and returns when the handover from the old ones is complete.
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
    let before = request_status(config).await?;
    let failure = match propose(config, &path, &before).await {
        Ok(status) => return Ok(status),
        Err(failure) => failure,
    };
    // If the nodes were choosing electors automatically at the same time, wait for them to finish
    // and retry once.
    match request_status(config).await {
        Ok(after) if was_automatic_change_running(&before, &after) => {
            let settled = wait_for_handover(config).await?;
            propose(config, &path, &settled).await
        }
        // The original failure is more informative than a failed status request.
        _ => Err(failure),
    }
}

/// Whether an automatic elector change may have been running between the two status requests.
fn was_automatic_change_running(before: &ElectorsStatus, after: &ElectorsStatus) -> bool {
    let has_list_changed = after.number != before.number;
    let was_incomplete =
        before.change != ChangeState::Complete || after.change != ChangeState::Complete;
    after.automatic && (has_list_changed || was_incomplete)
}

/// Asks for confirmation of `--force` on a terminal, and fails unless the answer is yes. Scripts
/// are not prompted.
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

pub(super) async fn request_status(config: &Config) -> Result<ElectorsStatus> {
    call(config, Method::GET, "/electors").await
}

/// Waits until no elector change is in progress, and returns the current list.
async fn wait_for_handover(config: &Config) -> Result<ElectorsStatus> {
    let started = Instant::now();
    loop {
        let status = request_status(config).await?;
        if status.change == ChangeState::Complete {
            return Ok(status);
        }
        if started.elapsed() > HANDOVER_TIMEOUT {
            return Err(Failure::new(
                "the change is not complete yet: keep the old and the new electors running until `heddle electors` shows that the list is applied",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Requests the change in `path` and waits for it to finish. Fails unless the requested nodes end
/// up as the electors. `before` is the list before the change.
async fn propose(config: &Config, path: &str, before: &ElectorsStatus) -> Result<ElectorsStatus> {
    let wanted: Vec<SocketAddr> = call(config, Method::POST, path).await?;
    let status = wait_for_handover(config).await?;
    // The forced-change counter shows whether force was actually used.
    let (forced_before, _) = count_changes(before.number);
    let (forced_after, _) = count_changes(status.number);
    if forced_after > forced_before {
        print_error(FORCE_WARNING);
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

/// A row for each elector, then the version and the state of the list.
fn text(status: &ElectorsStatus, columns: usize) -> String {
    let mut rows = vec![["ELECTOR", "ADDRESS", "STATE"].map(str::to_owned)];
    rows.extend(status.electors.iter().map(|elector| {
        let node = elector.node.as_deref().unwrap_or("-");
        let state = if elector.up { "up" } else { "down" };
        [node, &elector.address.to_string(), state].map(str::to_owned)
    }));
    let state = match status.change {
        ChangeState::Proposed => "is about to be replaced",
        ChangeState::Handover => "is not applied yet: its electors are copying the grants",
        ChangeState::Complete => "is applied",
    };
    let version = match count_changes(status.number) {
        (0, 0) => "from the configuration".to_owned(),
        (0, changes) => format!("version {changes}"),
        (forced, changes) => format!("version {changes} after recovery {forced}"),
    };
    let mut summary = format!("this list ({version}) {state}");
    if status.automatic {
        summary += "; the nodes choose up to three electors automatically";
    }
    if status.electors.len().is_multiple_of(2) {
        summary += "; an even number of electors tolerates no more failures than one fewer";
    }
    table(columns, &rows) + &wrapped(columns, "", &summary)
}

/// Removes a node, and replaces the gossip key without it. Nodes that are down get the key when
/// they return.
pub(super) async fn expel(config: &Config, node: &str) -> Result<()> {
    call::<()>(config, Method::POST, &format!("/expel/{node}")).await?;
    print(&format!("{node} is removed from the cluster"))?;
    // Rotate twice: the first rotation may only finish an interrupted one, whose key the node
    // knows.
    for _ in 0..2 {
        if let Err(failure) = rotate_key(config, DownNodes::Defer).await {
            print_error(&format!(
                "warning: {node} still knows the gossip key, and can return under another name"
            ));
            return Err(failure);
        }
    }
    Ok(())
}

/// Rotates the gossip key, and waits for all nodes to confirm. The daemon keeps the progress only
/// in memory, so seeing `Idle` after we start means that it restarted.
async fn rotate_key(config: &Config, down_nodes: DownNodes) -> Result<()> {
    let query = down_nodes.query();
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
