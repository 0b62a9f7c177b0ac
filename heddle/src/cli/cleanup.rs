//! `heddle cleanup`.

use std::process::ExitCode;

use cli_common::output::{Result, print};
use host_setup::Settings;
use node_api::config::Config;
use overlay_daemon::commands::{CleanupReport, check_cleanup};

pub fn check(config: &Config) -> Result {
    check_cleanup(config)?;
    Ok(ExitCode::SUCCESS)
}

pub async fn run(settings: &Settings, force: bool) -> Result {
    let CleanupReport { removed, restored } = host_setup::cleanup::run(settings, force).await?;
    if removed.is_empty() && restored.is_empty() {
        print("nothing to remove")?;
    }
    if !removed.is_empty() {
        print(&format!("removed: {}", removed.join(", ")))?;
    }
    if !restored.is_empty() {
        print(&format!("restored: {}", restored.join(", ")))?;
    }
    Ok(ExitCode::SUCCESS)
}
