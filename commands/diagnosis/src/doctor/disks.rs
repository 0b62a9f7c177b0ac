//! File systems that are full, or that the kernel has made read-only after an error.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::statvfs::statvfs;
use node_api::Severity;
use node_api::config::Config;
use node_host::leases;

use super::context::Context;
use super::problem::NodeProblem;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Full,
    ReadOnly,
}

pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let workload = context.workload();
    let config = context.config;
    let mut problems = Vec::new();
    if let Some(fault) = Fault::of(&config.run_dir, config) {
        problems.push(fault.problem(
            &config.run_dir,
            &format!("new {workload}s may fail to start"),
        ));
    }
    if context.expects_daemon()
        && let Some(fault) = Fault::of(&config.state_dir, config)
    {
        // The daemon keeps running with the state it already has, so this is only a warning.
        let problem = fault.problem(&config.state_dir, "the daemon cannot save changes");
        problems.push(NodeProblem {
            severity: Severity::Warning,
            ..problem
        });
    }
    Some(problems)
}

/// Checks the file system that holds the leases. `host-local` creates a file for each address.
pub fn of_leases(context: &Context) -> Option<NodeProblem> {
    let workload = context.workload();
    let leases = leases::directory(&context.config.network);
    let directory = leases.parent()?;
    let fault = Fault::of(directory, context.config)?;
    // The daemon's pod mounts the leases read-only.
    if fault == Fault::ReadOnly && context.config.is_in_pod() {
        return None;
    }
    Some(fault.problem(directory, &format!("new {workload}s get no address")))
}

/// Tries to create an unnamed file. The statvfs(3) flags are not enough: after an error, recent
/// ext4 versions refuse writes but remain mounted read-write.
fn is_read_only(directory: &Path) -> bool {
    let created = OpenOptions::new()
        .write(true)
        .custom_flags(OFlag::O_TMPFILE.bits())
        .open(existing_ancestor(directory));
    let code = created.err().and_then(|error| error.raw_os_error());
    matches!(code.map(Errno::from_raw), Some(Errno::EROFS | Errno::EIO))
}

fn existing_ancestor(directory: &Path) -> &Path {
    let mut ancestors = directory.ancestors();
    ancestors.find(|path| path.exists()).unwrap_or(directory)
}

impl Fault {
    /// Checks the file system that contains `directory`, or will contain it once it is created.
    fn of(directory: &Path, config: &Config) -> Option<Self> {
        // No disk error affects /run. If it is read-only too, this command runs in a sandbox, such
        // as a monitoring unit with ProtectSystem=strict.
        if is_read_only(directory) && !is_read_only(&config.run_dir) {
            return Some(Self::ReadOnly);
        }
        let state = statvfs(existing_ancestor(directory)).ok()?;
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
