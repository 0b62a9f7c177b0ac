//! `heddle init`, `join`, `token` and `leave`: set up a cluster with gossip, and take a node out of
//! it. `upgrade` and `uninstall` are listed with them, because they also require root.
//!
//! `init` and `join` build the configuration in `draft`. `service` then installs the binaries,
//! writes the file and starts the daemon, and `readiness` waits until the node works. `join`
//! continues in `first_join`, or in `rejoin` if the host is already configured. Both adjust the
//! issuer's answer in `admission`. `summary` arranges the final output.

mod admission;
mod draft;
mod first_join;
mod init;
mod invitation;
mod join;
mod leave;
mod private_token;
mod readiness;
mod rejoin;
pub(super) mod service;
mod summary;
mod token;

use clap::Subcommand;
use cli_common::output::{Failure, Result};

pub(super) use self::draft::{check_no_node_state, host_settings, is_written_by_setup};
pub(super) use self::init::free_ranges;
pub(super) use self::leave::Leave;
use super::Settings;
use super::uninstall::Uninstall;
use super::upgrade::Upgrade;

#[derive(Debug, Subcommand)]
pub enum SetupCommand {
    /// Create a cluster with this host as its first node, and print the command that other hosts
    /// run to join
    Init(init::Init),
    /// Join this host to a cluster, using a token
    Join(join::Join),
    /// Create, list or revoke join tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Remove this node from its cluster, and release its subnets
    Leave(Leave),
    /// Replace this host's Heddle with this binary, restart it, and check that it still reaches its
    /// peers
    Upgrade(Upgrade),
    /// Leave the cluster, stop the services, and remove Heddle from this host
    Uninstall(Uninstall),
}

impl SetupCommand {
    pub(super) async fn run(self, settings: &Settings) -> Result {
        if !nix::unistd::geteuid().is_root() {
            return Err(Failure::new("this command requires root: run it with sudo"));
        }
        match self {
            Self::Init(init) => init.run(settings).await,
            Self::Join(join) => join.run(settings).await,
            Self::Token(command) => command.run(&settings.load_optional()?).await,
            Self::Leave(leave) => leave.run(settings).await,
            Self::Upgrade(upgrade) => upgrade.run(settings).await,
            Self::Uninstall(uninstall) => uninstall.run(settings).await,
        }
    }
}
