//! `heddle upgrade`: the outcome as lines of text.

use std::process::ExitCode;

use cli_common::output::{Result, counted, print};
use host_setup::Settings;
use host_setup::upgrade::{Outcome, Upgrade, reached_peers};
use node_api::status::Status;

use super::{documents, status};

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub async fn run(upgrade: Upgrade, settings: &Settings) -> Result {
    match upgrade.run(settings, documents::installed).await? {
        Outcome::Unchanged => print(&format!(
            "unchanged: this build of Heddle {VERSION} is already running"
        ))?,
        Outcome::NotStarted => print("the daemon is not running, and was not started")?,
        Outcome::Installed => {}
        Outcome::Verified(status) => print_node(&status)?,
    }
    Ok(ExitCode::SUCCESS)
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
