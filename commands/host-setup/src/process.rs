//! Inspects the daemon's process, and runs the host's tools. The commands that replace or remove
//! the daemon's binary need to know how the daemon runs.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cli_common::output::{Failure, Result};
use installer::is_same_file;
use local_node::api::is_daemon_running;
use local_node::client;
use nix::unistd::Pid;
use node_api::config::Config;
use procfs::process::Process;

/// kubelet sets this variable in each container.
const POD_VARIABLE: &str = "KUBERNETES_SERVICE_HOST";

/// The PID of the running daemon, if any.
///
/// # Errors
/// Fails if the daemon runs in a Kubernetes pod or outside this PID namespace, because other tools
/// manage such a daemon.
pub async fn host_daemon(config: &Config) -> Result<Option<Pid>> {
    match client::daemon_process(&config.run_dir).await {
        Some(process) if is_in_pod(process) => Err(Failure::new(
            "this node's daemon runs in a Kubernetes pod: use Helm or kubectl to upgrade or remove Heddle",
        )),
        // We got no PID, yet the daemon is running. It may have started between the two calls, so
        // ask for the PID again.
        None if is_daemon_running(config).await => {
            let process = client::daemon_process(&config.run_dir).await;
            process.map(Some).ok_or_else(|| {
                Failure::new(
                    "the daemon runs in another PID namespace: run this command where the daemon runs",
                )
            })
        }
        process => Ok(process),
    }
}

/// The `/proc/PID/exe` link of a process. The running binary stays readable through this link even
/// after its file is replaced.
pub fn binary(process: Pid) -> PathBuf {
    format!("/proc/{process}/exe").into()
}

pub fn runs_this_binary(process: Pid) -> bool {
    is_this_binary(&binary(process))
}

/// Whether `path` is the same build as the running binary. Different builds can have the same
/// version number, so this compares the contents.
pub fn is_this_binary(path: &Path) -> bool {
    // /proc/self/exe still leads to the running binary after an installation has replaced the file.
    have_same_content(path, Path::new("/proc/self/exe"))
}

/// False if either file cannot be read.
pub fn have_same_content(one: &Path, other: &Path) -> bool {
    is_same_file(one, other)
        || matches!((fs::read(one), fs::read(other)), (Ok(one), Ok(other)) if one == other)
}

/// Runs a tool, and returns its stdout. If the tool fails, the error is the first line of its
/// stderr.
pub fn output_of(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(Failure::new(stderr.lines().next().unwrap_or_default()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn is_in_pod(process: Pid) -> bool {
    // A process that has just exited has no environment to read, and counts as not in a pod.
    let environment = Process::new(process.as_raw()).and_then(|process| process.environ());
    environment.is_ok_and(|variables| variables.contains_key(OsStr::new(POD_VARIABLE)))
}
