//! `heddle electors` and `heddle gossip-key`.

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use clap::Subcommand;
use cli_common::output::{Failure, Format, Result, print, print_error, table, wrapped};
use host_setup::gossip_key::{self, AbsentNodes};
use host_setup::{Settings, electors};
use itertools::Itertools;
use node_api::config::{Config, MembershipKind};
use node_api::socket::electors::{ChangeState, ElectorsStatus, Verb, count_changes};
use overlay_daemon::inspect::applied_keys;

const FORCE_QUESTION: &str = "--force is only for electors that are lost for good. If they are merely switched off or cut off from this \
node, two nodes can get the same subnet. Are the electors lost for good? Type yes to continue:";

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
                    None => electors::status(&config).await?,
                    Some(change) => change_electors(&config, change).await?,
                };
                format.print(&status, text)?;
            }
            Self::GossipKey(KeyCommand::Show) => {
                let keys = applied_keys(&config)?;
                print(&keys.iter().map(|key| key.reveal()).join("\n"))?;
            }
            Self::GossipKey(KeyCommand::Rotate { force }) => {
                let absent = if force {
                    AbsentNodes::Exclude
                } else {
                    AbsentNodes::Wait
                };
                gossip_key::rotate(&config, absent).await?;
                print(
                    "the gossip key is replaced: `heddle gossip-key show` prints it\nall existing tokens are revoked",
                )?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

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
    electors::change(config, &path).await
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
