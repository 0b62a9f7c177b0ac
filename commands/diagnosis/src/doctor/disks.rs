//! File systems that are full, or that the kernel has made read-only after an error.

use std::path::Path;

use nix::sys::statvfs::{FsFlags, statvfs};
use node_api::Severity;
use node_host::leases;

use super::context::Context;
use super::problem::NodeProblem;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Full,
    ReadOnly,
}

pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let config = context.config;
    let mut problems = Vec::new();
    if let Some(fault) = Fault::of(&config.run_dir) {
        problems.push(fault.problem(&config.run_dir, "new pods may fail to start"));
    }
    if context.expects_daemon()
        && let Some(fault) = Fault::of(&config.state_dir)
    {
        // A daemon works on with the state that it has.
        let problem = fault.problem(&config.state_dir, "the daemon cannot save changes");
        problems.push(NodeProblem {
            severity: Severity::Warning,
            ..problem
        });
    }
    Some(problems)
}

/// `host-local` creates a file for each address.
pub fn of_leases(context: &Context) -> Option<NodeProblem> {
    let leases = leases::directory(&context.config.network);
    let directory = leases.parent()?;
    let fault = Fault::of(directory)?;
    // The daemon's pod mounts the leases read-only.
    if fault == Fault::ReadOnly && context.config.is_in_pod() {
        return None;
    }
    Some(fault.problem(directory, "new pods get no address"))
}

impl Fault {
    /// The fault of the file system that has this directory, or will have it.
    fn of(directory: &Path) -> Option<Self> {
        let state = directory.ancestors().find_map(|path| statvfs(path).ok())?;
        if state.flags().contains(FsFlags::ST_RDONLY) {
            return Some(Self::ReadOnly);
        }
        // A file system without a limit reports a total of 0, as btrfs does for inodes.
        let has_no_block = state.blocks() > 0 && state.blocks_free() == 0;
        let has_no_inode = state.files() > 0 && state.files_free() == 0;
        (has_no_block || has_no_inode).then_some(Self::Full)
    }

    fn problem(self, directory: &Path, effect: &str) -> NodeProblem {
        let directory = directory.display().to_string();
        let (state, remedy) = match self {
            Self::Full => ("full", format!("df -h {directory}; df -i {directory}; delete files that are not needed")),
            Self::ReadOnly => ("read-only", "look for disk errors with `dmesg`; repair the file system, or remount it read-write".to_owned()),
        };
        NodeProblem::error(
            directory,
            format!("the file system is {state}, so {effect}"),
            remedy,
        )
    }
}
