//! Distribution quirks that get in Heddle's way, and what to tell the operator about them.

use std::fs;
use std::path::Path;

use super::drivers::has_docker;

/// What `init`, `join` and `doctor` say about Docker's snap. Its dockerd keeps the containers'
/// namespaces in a private mount namespace, where the driver cannot reach them.
pub const DOCKER_SNAP: &str = "Docker from the snap is not supported, so it cannot use Heddle";
pub const DOCKER_SNAP_REMEDY: &str =
    "replace the snap with the package docker.io or docker-ce, then run `heddle init`";

/// Where the units run `heddle` from, with `heddle install --daemon` and with the packages.
const BINARIES: [&str; 2] = ["/usr/local/bin/heddle", "/usr/bin/heddle"];

/// Whether this host's Docker is the snap. An idle snap next to a packaged Docker doesn't count.
pub fn uses_docker_snap() -> bool {
    let is_installed = Path::new("/var/snap/docker/current").exists();
    let is_running = Path::new("/run/snap.docker/docker.pid").exists();
    is_running || (is_installed && !has_docker())
}

/// A binary that systemd may not execute because of its SELinux label. `mv` causes this: it keeps
/// the label of the home or temporary directory that the file came from.
#[derive(Debug, PartialEq, Eq)]
pub struct MislabelledBinary {
    pub path: &'static str,
    selinux_type: String,
}

impl MislabelledBinary {
    /// Returns `None` unless SELinux is enforcing.
    pub fn find() -> Option<Self> {
        let mode = fs::read_to_string("/sys/fs/selinux/enforce").ok()?;
        if mode.trim() != "1" {
            return None;
        }
        BINARIES
            .into_iter()
            .find_map(|path| Self::with_label(path, &selinux_label(path)?))
    }

    /// `label` is `USER:ROLE:TYPE[:LEVEL]`. Policies give executables the type `bin_t`, `usr_t` or
    /// one of their own that ends in `_exec_t`.
    fn with_label(path: &'static str, label: &str) -> Option<Self> {
        let selinux_type = label.trim_end_matches('\0').split(':').nth(2)?;
        let is_executable =
            matches!(selinux_type, "bin_t" | "usr_t") || selinux_type.ends_with("_exec_t");
        (!is_executable).then(|| Self {
            path,
            selinux_type: selinux_type.to_owned(),
        })
    }

    pub fn cause(&self) -> String {
        format!(
            "its SELinux label is {}, which systemd may not execute",
            self.selinux_type
        )
    }

    /// The command that corrects the label.
    pub fn remedy(&self) -> String {
        format!("restorecon -F {}", self.path)
    }
}

fn selinux_label(path: &str) -> Option<String> {
    let mut label = [0; 256];
    let length = rustix::fs::getxattr(path, "security.selinux", &mut label[..]).ok()?;
    Some(String::from_utf8_lossy(&label[..length]).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moved_binary_needs_restorecon() {
        let check = |label: &str| MislabelledBinary::with_label(BINARIES[0], label);
        for moved in ["user_home_t", "admin_home_t", "user_tmp_t"] {
            let binary = check(&format!("unconfined_u:object_r:{moved}:s0\0")).unwrap();
            assert!(binary.cause().contains(moved));
            assert_eq!(binary.remedy(), "restorecon -F /usr/local/bin/heddle");
        }
        for label in [
            "system_u:object_r:bin_t:s0\0",
            "system_u:object_r:bin_t\0",
            "system_u:object_r:container_runtime_exec_t:s0:c1,c2\0",
            "unlabeled",
        ] {
            assert_eq!(check(label), None, "{label}");
        }
    }
}
