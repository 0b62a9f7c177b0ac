//! The commands that put a host into a cluster or take it out. All of them require root.

use std::process::ExitCode;

use clap::Subcommand;
use cli_common::output::{Failure, Result, print_verbatim};
use host_facts::differences::Description;
use host_setup::{Downgrade, Init, Leave, Settings, Uninstall, Upgrade, differences};

use super::documents;
use super::join::Join;
use super::token::TokenCommand;

#[derive(Debug, Subcommand)]
pub enum SetupCommand {
    /// Create a cluster with this host as its first node, and print the command that other hosts
    /// run to join
    Init(Init),
    /// Join this host to a cluster, using a token
    Join(Join),
    /// Create, list or revoke join tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Remove this node from its cluster, and release its subnets
    Leave(Leave),
    /// Replace this host's Heddle with this binary, restart it, and check that it still reaches its
    /// peers
    Upgrade(Upgrade),
    /// Leave the cluster, stop the services, and remove Heddle from this host
    Uninstall(Uninstall),
    /// Print how this host differs from these options, for `heddle provision`
    #[command(hide = true)]
    Differences(Description),
    /// Return to an older release, for `heddle provision`
    #[command(hide = true)]
    Downgrade(Downgrade),
}

impl SetupCommand {
    pub(super) async fn run(self, settings: &Settings) -> Result {
        require_root()?;
        match self {
            Self::Init(init) => init.run(settings, documents::installed).await,
            Self::Join(join) => join.run(settings).await,
            Self::Token(command) => command.run(&settings.load_optional()?).await,
            Self::Leave(leave) => leave.run(settings).await,
            Self::Upgrade(upgrade) => upgrade.run(settings, documents::installed).await,
            Self::Uninstall(uninstall) => uninstall.run(settings).await,
            Self::Differences(wanted) => {
                let found = differences::find(&wanted, settings).await?;
                print_verbatim(&serde_json::to_string_pretty(&found)?)?;
                Ok(ExitCode::SUCCESS)
            }
            Self::Downgrade(downgrade) => downgrade.run(settings).await,
        }
    }
}

pub fn require_root() -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Failure::new("this command requires root: run it with sudo"));
    }
    Ok(())
}
