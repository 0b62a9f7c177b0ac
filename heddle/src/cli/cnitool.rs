//! `heddle cnitool`: runs `heddle-cni cnitool` with the directories of the installed plugins.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use cli_common::output::{Failure, Result};

#[derive(Debug, Args)]
#[command(after_help = "\
The plugins and the network are searched in the directories in which `heddle install` installs them. CNI_PATH and NETCONFPATH \
select others. CNI_ARGS, CAP_ARGS and CNI_IFNAME have the same meaning as for cnitool of the CNI project.")]
pub struct Cnitool {
    /// What to do
    #[arg(value_parser = ["add", "check", "del", "gc", "status"])]
    action: String,
    /// The name of the network
    network: String,
    /// The path of the network namespace
    netns: PathBuf,
}

impl Cnitool {
    /// Replaces this process by `heddle-cni cnitool`. Returns only if that fails.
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
