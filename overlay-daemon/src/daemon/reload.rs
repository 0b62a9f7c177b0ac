//! SIGHUP: decides whether the daemon can continue with a changed configuration.

use nix::sys::signal::{SigSet, Signal};
use node_api::Problem;
use node_api::config::Config;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

/// Blocks SIGHUP, which otherwise terminates a process until [`requested`] handles it. The mask survives execve(2).
pub fn block_signal() {
    // Fails only for an invalid argument.
    let _ = SigSet::from(Signal::SIGHUP).thread_block();
}

/// Returns when the process has received SIGHUP and `load` returns another configuration that a restarted daemon can use. The log
/// contains the reason if it cannot.
///
/// # Errors
/// If the signal cannot be handled.
pub async fn requested(
    current: &Config,
    load: impl Fn() -> Result<Config, Problem>,
) -> std::io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    let _ = SigSet::from(Signal::SIGHUP).thread_unblock();
    loop {
        hangup.recv().await;
        match load() {
            Err(problem) => warn!("the configuration was not reloaded: {problem}"),
            Ok(new) if new == *current => info!("the configuration has not changed"),
            Ok(new) => match fixed_changes(current, &new).as_slice() {
                [] => {
                    info!("reloading the configuration: pods keep their connectivity");
                    return Ok(());
                }
                keys => warn!(
                    "the configuration was not reloaded: {} cannot change while the node is in use: drain it, then run `systemctl stop heddle`, `heddle cleanup` with the old configuration, and `systemctl start heddle`",
                    keys.join(", ")
                ),
            },
        }
    }
}

/// The changed keys that identify what the node has already created.
fn fixed_changes(current: &Config, new: &Config) -> Vec<&'static str> {
    let keys = [
        ("node_name", current.node_name == new.node_name),
        ("network", current.network == new.network),
        ("bridge", current.bridge == new.bridge),
        ("state_dir", current.state_dir == new.state_dir),
        ("run_dir", current.run_dir == new.run_dir),
        ("cni_conf_dir", current.cni_conf_dir == new.cni_conf_dir),
    ];
    let changed = keys.into_iter().filter(|(_, is_equal)| !is_equal);
    changed.map(|(key, _)| key).collect()
}
