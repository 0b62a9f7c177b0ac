//! The `heddle` and `heddle-cni` binaries of one version.
use std::fs;
use std::path::PathBuf;

use crate::overlay::Member;
use crate::systemd::Machine;
use crate::{Node, Result, find};

#[derive(Debug)]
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

    pub fn of_release(commit: &str) -> Result<Self> {
        let directory = super::directory(commit)?;
        Ok(Self {
            heddle: directory.join("heddle"),
            heddle_cni: directory.join("heddle-cni"),
        })
    }

    /// Replaces both programs. A running daemon is not restarted.
    pub fn install(&self, member: &Member) -> Result {
        member.replace_program(&fs::read(&self.heddle)?)?;
        self.install_plugins(&member.node)
    }

    /// Copies both programs into a directory of a machine.
    pub fn copy_to(&self, machine: &Machine, directory: &str) -> Result {
        for (name, source) in [("heddle", &self.heddle), ("heddle-cni", &self.heddle_cni)] {
            let path = format!("{directory}/{name}");
            machine.write(&path, fs::read(source)?)?;
            machine.sh(&format!("chmod +x {path}"))?;
        }
        Ok(())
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
