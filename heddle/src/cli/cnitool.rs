//! `heddle cnitool`: runs `heddle-cni cnitool` with the directories of the installed plugins.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use cli_common::output::{Failure, Result};

#[derive(Debug, Args)]
#[command(after_help = "\
Looks for the plugins and the network configuration in the directories that `heddle install` \
uses. Set CNI_PATH and NETCONFPATH to use other directories. CNI_ARGS, CAP_ARGS and CNI_IFNAME \
work as in the CNI project's cnitool.")]
pub struct Cnitool {
    /// CNI operation to run
    #[arg(value_parser = ["add", "check", "del", "gc", "status"])]
    action: String,
    /// Name of the network
    network: String,
    /// Path to the network namespace
    netns: PathBuf,
}

impl Cnitool {
    /// Replaces this process with `heddle-cni cnitool`. Returns only on failure.
    pub fn run(self) -> Result {
        let (bin, conf) = installer::installed_plugins()?;
        #[allow(
            clippy::disallowed_methods,
            reason = "this program ends here and becomes the other one"
        )]
        let mut command = Command::new(bin.join("heddle-cni"));
        command.args(["cnitool", &self.action, &self.network]);
        command.arg(&self.netns);
        for (variable, default) in [("CNI_PATH", &bin), ("NETCONFPATH", &conf)] {
            if env::var_os(variable).is_none_or(|value| value.is_empty()) {
                command.env(variable, default);
            }
        }
        let error = command.exec();
        let bin = bin.display();
        Err(Failure::new(format!(
            "cannot run {bin}/heddle-cni: {error}"
        )))
    }
}
