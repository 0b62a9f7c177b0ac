//! Determines whether a process that outlives the plugin will be reaped when it exits.
//!
//! The kernel reparents an orphan to its nearest subreaper ancestor, or else to PID 1
//! (`find_new_reaper`, kernel/exit.c). If that process waits only for children it started itself,
//! the orphan stays a zombie. The kernel doesn't reveal which processes are subreapers or what they
//! wait for, and trying it out could itself leave a zombie. So we have to recognize, by name, every
//! ancestor that could inherit the orphan.

use std::{env, process};

use procfs::FromRead;
use procfs::process::Stat;

/// Lets the plugin's caller override the detection: `1` means that orphans are reaped, and any
/// other value means that they are not.
const VARIABLE: &str = "HEDDLE_CNI_ORPHANS_COLLECTED";
/// Programs that reap all orphans when they run as PID 1 or as a subreaper.
const INIT_SYSTEMS: [&str; 11] = [
    "systemd",
    "init",
    "openrc-init",
    "runit",
    "s6-svscan",
    "tini",
    "docker-init",
    "dumb-init",
    "catatonit",
    "conmon",
    "containerd-shim",
];
/// Programs that never become subreapers: container runtimes and the programs that launch them. As
/// PID 1, they may leave zombies.
const CALLERS: [&str; 36] = [
    "containerd",
    "crio",
    "cri-dockerd",
    "dockerd",
    "kubelet",
    "podman",
    "netavark",
    "nerdctl",
    "nomad",
    "buildkitd",
    "ctr",
    "cnitool",
    "kubelite",
    "k3s",
    "k3s-server",
    "k3s-agent",
    "rke2",
    "k0s",
    "multus",
    "multus-daemon",
    "heddle",
    "heddle-cni",
    "supervise-daemo",
    "runsv",
    "runsvdir",
    "sh",
    "bash",
    "dash",
    "zsh",
    "fish",
    "make",
    "su",
    "sudo",
    "login",
    "sshd",
    "sshd-session",
];
/// Bounds the search, in case processes exit and their PIDs are reused while we walk the tree.
const MAX_ANCESTORS: usize = 32;

/// The fields of `/proc/PID/stat` that identify a process (proc_pid_stat(5)).
#[derive(Debug, PartialEq, Eq)]
struct Process {
    id: u32,
    /// At most 15 bytes.
    name: String,
    /// 0 if the parent is outside of the PID namespace.
    parent: u32,
}

/// Whether an orphan of this process is certain to be reaped.
pub fn are_collected() -> bool {
    if let Some(value) = env::var_os(VARIABLE) {
        return value == "1";
    }
    // The PIDs differ if `/proc` belongs to another PID namespace, which has a different PID 1.
    let own = Process::read("self").filter(|own| own.id == process::id());
    own.is_some_and(|own| ancestors_collect(own.parent, |id| Process::read(&id.to_string())))
}

/// Whether PID 1 is an init system, and every process from `parent` up to it is a known program.
/// `read` looks up a process by PID.
fn ancestors_collect(parent: u32, read: impl Fn(u32) -> Option<Process>) -> bool {
    let mut next = parent;
    for _ in 0..MAX_ANCESTORS {
        // A parent of 0 is outside our PID namespace, so the namespace's PID 1 inherits the orphan.
        let Some(ancestor) = read(next.max(1)) else {
            return false;
        };
        let name = ancestor.name.as_str();
        if ancestor.id == 1 {
            return INIT_SYSTEMS.contains(&name);
        }
        if !INIT_SYSTEMS.contains(&name) && !CALLERS.contains(&name) {
            return false;
        }
        next = ancestor.parent;
    }
    false
}

impl Process {
    /// Returns `None` if the process cannot be read. We then assume that orphans are not reaped,
    /// which is the safe choice.
    fn read(id: &str) -> Option<Self> {
        let stat = Stat::from_file(format!("/proc/{id}/stat")).ok()?;
        Some(Self {
            id: stat.pid.cast_unsigned(),
            name: stat.comm,
            parent: stat.ppid.cast_unsigned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `names` starts with PID 1, and each process is the parent of the next.
    fn collects(names: &[&str], parent: u32) -> bool {
        ancestors_collect(parent, |id| {
            Some(Process {
                id,
                name: (*names.get(id as usize - 1)?).to_owned(),
                parent: id - 1,
            })
        })
    }

    #[test]
    fn all_ancestors_must_be_known() {
        assert!(collects(&["systemd", "containerd"], 2));
        assert!(collects(&["init", "k3s-server", "containerd"], 3));
        assert!(!collects(&["containerd"], 1));
        assert!(!collects(&["sleep", "bash"], 2));
        assert!(!collects(&["systemd", "python3", "containerd"], 3));
        assert!(!collects(&["systemd"], 2));
    }

    #[test]
    fn own_process_is_read() {
        let own = Process::read("self").unwrap();
        assert_eq!(own.id, process::id());
        assert_eq!(own.parent, std::os::unix::process::parent_id());
    }

    #[test]
    fn process_1_inherits_if_the_caller_is_in_another_namespace() {
        assert!(collects(&["tini"], 0));
        assert!(!collects(&["pause"], 0));
    }
}
