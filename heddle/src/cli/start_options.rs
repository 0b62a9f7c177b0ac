//! Options that several of the setup commands share.

use std::time::Duration;

use clap::Args;
use host_setup::{SetupOptions, Verbosity};
use node_api::config::PublicAddress;

use super::documents;

/// The options that `heddle init` and `heddle join` share.
#[derive(Debug, Args)]
pub struct StartOptions {
    /// For a host behind NAT: the IP address or DNS name at which other sites can reach it
    #[arg(long, value_name = "ADDRESS")]
    public_address: Option<PublicAddress>,
    /// Skip the installation; use this if the plugins and the systemd unit are already in place
    #[arg(long)]
    no_install: bool,
    /// Do not open ports in ufw or firewalld
    #[arg(long)]
    no_firewall: bool,
    /// Wait up to this many seconds for the node to become ready
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u32,
    #[command(flatten)]
    verbosity: VerboseFlag,
}

/// The option of the commands that summarise their changes.
#[derive(Clone, Copy, Debug, Args)]
pub struct VerboseFlag {
    /// List each changed file and firewall rule
    #[arg(short, long)]
    verbose: bool,
}

impl From<StartOptions> for SetupOptions {
    fn from(options: StartOptions) -> Self {
        Self {
            public_address: options.public_address,
            no_install: options.no_install,
            no_firewall: options.no_firewall,
            wait: Duration::from_secs(options.wait.into()),
            verbosity: options.verbosity.into(),
            documents: documents::installed,
        }
    }
}

impl From<VerboseFlag> for Verbosity {
    fn from(flag: VerboseFlag) -> Self {
        if flag.verbose {
            Self::Verbose
        } else {
            Self::Summary
        }
    }
}
