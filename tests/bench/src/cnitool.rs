//! Runs a conflist as a container runtime does, so that its CPU time can be measured.
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::ensure;
use lab::{Pod, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use serde_json::Value;

/// Where a node has Heddle's plugins.
pub const HEDDLE_PLUGINS: &str = "/opt/cni/bin";

/// One call of `cnitool` for the node's network `heddle`.
pub struct Call<'a> {
    pub verb: &'a str,
    pub pod: &'a Pod,
    pub plugins: &'a Path,
    /// The value of `HEDDLE_NETWORKS`.
    pub networks: Option<&'a str>,
    pub capabilities: Value,
}

impl Call<'_> {
    /// Must run on the node.
    pub fn run(&self) -> Result {
        let (verb, name) = (self.verb, self.pod.name());
        let mut arguments = format!("IgnoreUnknown=1;K8S_POD_NAME={name}");
        if let Some(networks) = self.networks {
            arguments.push_str(&format!(";HEDDLE_NETWORKS={networks}"));
        }
        #[allow(
            clippy::disallowed_methods,
            reason = "`lab::Command` enters the node in the child, which would be measured"
        )]
        let mut command = Command::new(Path::new(HEDDLE_PLUGINS).join("heddle-cni"));
        let output = command
            .args(["cnitool", verb, "heddle"])
            .arg(self.pod.netns())
            .env("CNI_PATH", self.plugins)
            .env("CNI_ARGS", arguments)
            .env("CAP_ARGS", self.capabilities.to_string())
            .stdout(Stdio::null())
            .output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{verb} of {name}: {errors}");
        Ok(())
    }
}

/// The CPU time of this process's children that have exited, such as `cnitool` with its plugins.
pub fn cpu_time() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Ok(Duration::from_micros(micros.try_into()?))
}
