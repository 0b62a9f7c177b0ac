//! `heddle upgrade`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use cli_common::output::{Result, counted, print};
use host_setup::Settings;
use host_setup::upgrade::{self, Outcome, reached_peers};
use node_api::status::Status;

use super::start_options::VerboseFlag;
use super::{documents, status};

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Debug, Args)]
#[command(after_help = "\
Run the new binary, with the new heddle-cni in the same directory. It checks the configuration, \
installs both binaries, restarts the daemon and the Docker driver, and succeeds once this node \
reaches every peer that it reached before. Containers stay connected. If this binary is already \
running, nothing changes. A stopped daemon stays stopped. After a failure or an interruption, run \
the command again. For plugins in a directory of your own, also run `heddle install --bin-dir DIR`.")]
pub struct Upgrade {
    /// Install this binary even if the host has a newer version
    #[arg(long)]
    force: bool,
    /// Wait up to this many seconds for the node to reach its peers again
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u32,
    /// Succeed without reaching the peers, for example if they were shut down in the meantime
    #[arg(long)]
    no_peer_check: bool,
    #[command(flatten)]
    verbosity: VerboseFlag,
}

impl Upgrade {
    pub async fn run(self, settings: &Settings) -> Result {
        let upgrade = upgrade::Upgrade {
            force: self.force,
            wait: Duration::from_secs(self.wait.into()),
            no_peer_check: self.no_peer_check,
            verbosity: self.verbosity.into(),
            documents: documents::installed,
        };
        match upgrade.run(settings).await? {
            Outcome::Unchanged => print(&format!(
                "unchanged: this build of Heddle {VERSION} is already running"
            ))?,
            Outcome::NotStarted => print("the daemon is not running, and was not started")?,
            Outcome::Installed => {}
            Outcome::Verified(status) => print_node(&status)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn print_node(status: &Status) -> Result<()> {
    let (node, state) = (&status.node, status::readiness(status.ready));
    print(&format!("{node} runs Heddle {VERSION} and is {state}"))?;
    if !status.peers.is_empty() {
        let reached = reached_peers(status).count();
        let peers = counted(status.peers.len(), "peer");
        print(&format!("connected to {reached} of {peers}"))?;
    }
    Ok(())
}
