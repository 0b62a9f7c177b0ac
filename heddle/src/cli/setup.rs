//! The commands that put a host into a cluster or take it out. All of them require root.

use clap::{Args, Subcommand};
use cli_common::output::{Failure, Result};
use host_setup::Settings;
use ipnetwork::IpNetwork;

use super::join::Join;
use super::start_options::{StartOptions, VerboseFlag};
use super::token::TokenCommand;
use super::upgrade::Upgrade;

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
}

#[derive(Debug, Args)]
#[command(after_help = "\
Installs any missing files, writes the configuration with a new secret, opens the ports in ufw or \
firewalld, starts the service, and waits until the node is ready. --node-name and --underlay are \
saved in the configuration. If the host is already in a cluster, its configuration is kept, so it \
is safe to run the command again.")]
pub struct Init {
    /// Address range for the containers on all nodes; at most one each for IPv4 and IPv6 [default:
    /// ranges that this host does not use]
    #[arg(long = "cidr", value_name = "CIDR", value_delimiter = ',')]
    cidrs: Vec<IpNetwork>,
    /// Encrypt all traffic between containers on different nodes
    #[arg(long)]
    encrypt: bool,
    /// Forward multicast from containers to other nodes
    #[arg(long)]
    multicast: bool,
    /// Let this network reach all container ports; it needs a route to the containers [default:
    /// none, so only published ports are open]
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    direct_access: Vec<IpNetwork>,
    /// Do not create a join token; `heddle token create` prints one when you need it
    #[arg(long)]
    no_token: bool,
    #[command(flatten)]
    start: StartOptions,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Stops and disables the service, removes everything that `heddle cleanup` removes, and resets the \
cluster's settings in the configuration file. The binaries stay installed.")]
pub struct Leave {
    /// Leave even if the daemon is not running, or if the electors (the nodes that assign subnets)
    /// would lose their quorum
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Leaves the cluster as `heddle leave` does, stops the services, and removes the network, the \
binaries and the plugins. It also removes /etc/heddle/heddle.toml, unless that has settings that \
`init` and `join` do not write. While containers are attached, it refuses and changes nothing.")]
pub struct Uninstall {
    /// Leave the cluster even if the daemon is not running, or if the electors (the nodes that
    /// assign subnets) would lose their quorum
    #[arg(long)]
    force: bool,
    /// Keep the configuration file
    #[arg(long)]
    keep_config: bool,
    #[command(flatten)]
    verbosity: VerboseFlag,
}

impl SetupCommand {
    pub(super) async fn run(self, settings: &Settings) -> Result {
        require_root()?;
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

impl Init {
    async fn run(self, settings: &Settings) -> Result {
        let init = host_setup::Init {
            cidrs: self.cidrs,
            encrypt: self.encrypt,
            multicast: self.multicast,
            direct_access: self.direct_access,
            no_token: self.no_token,
            start: self.start.into(),
        };
        init.run(settings).await
    }
}

impl Leave {
    async fn run(self, settings: &Settings) -> Result {
        let leave = host_setup::Leave {
            force: self.force,
            is_uninstalling: false,
        };
        leave.run(settings).await
    }
}

impl Uninstall {
    async fn run(self, settings: &Settings) -> Result {
        let uninstall = host_setup::Uninstall {
            force: self.force,
            keep_config: self.keep_config,
            verbosity: self.verbosity.into(),
        };
        uninstall.run(settings).await
    }
}

pub fn require_root() -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Failure::new("this command requires root: run it with sudo"));
    }
    Ok(())
}
