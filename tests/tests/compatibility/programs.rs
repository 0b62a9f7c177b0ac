//! The two programs of a version.
use std::env;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use lab::overlay::Member;
use lab::{Command, Node, Pod, Result, find};

/// The environment variable with the directory of the previous release's `heddle` and `heddle-cni`.
pub const BEFORE: &str = "HEDDLE_BEFORE";
/// The same for 8ead46c2, the last release without networks and relays.
pub const OLDER: &str = "HEDDLE_OLDER";
/// The same for 322f57a, the oldest release that forms a cluster with today's programs.
pub const OLDEST: &str = "HEDDLE_OLDEST";

pub struct Programs {
    pub heddle: PathBuf,
    pub heddle_cni: PathBuf,
}

impl Programs {
    pub fn current() -> Result<Self> {
        Ok(Self {
            heddle: find::heddle()?,
            heddle_cni: find::heddle_cni()?,
        })
    }

    /// Those in the directory that a variable names, which is absolute or relative to the workspace.
    pub fn of_release(variable: &'static str) -> Result<Self> {
        let directory = find::workspace().join(env::var_os(variable).context(variable)?);
        let [heddle, heddle_cni] = ["heddle", "heddle-cni"].map(|name| directory.join(name));
        ensure!(
            heddle.is_file() && heddle_cni.is_file(),
            "{variable}: {} is not a directory with heddle and heddle-cni",
            directory.display()
        );
        Ok(Self { heddle, heddle_cni })
    }

    /// Replaces both programs. A running daemon is not restarted.
    pub fn install(&self, member: &Member) -> Result {
        member.replace_program(&fs::read(&self.heddle)?)?;
        self.install_plugins(&member.node)
    }

    pub fn install_plugins(&self, node: &Node) -> Result {
        let program = fs::read(&self.heddle_cni)?;
        Ok(node.run(|| {
            let (file, new) = ("/opt/cni/bin/heddle-cni", "/opt/cni/heddle-cni.new");
            fs::write(new, program)?;
            fs::set_permissions(new, fs::metadata(file)?.permissions())?;
            fs::rename(new, file)
        })?)
    }
}

/// A call of the plugins that are installed on the pod's node, as a runtime makes it.
pub fn cnitool(verb: &str, network: &str, pod: &Pod) -> Command {
    let mut command = pod.node().command("/opt/cni/bin/heddle-cni");
    command.env("CNI_PATH", "/opt/cni/bin");
    command.args(["cnitool", verb, network]).arg(pod.netns());
    command
}
