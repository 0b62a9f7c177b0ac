//! The files with the names of the reference plugins, such as `bridge`.
//!
//! Other installers write to these names, and `cp` follows links. So each name is a file of its own: a launcher, or a copy of the program
//! where no launcher would find it.
//!
//! A launcher is a file with the one line `#!PROGRAM`, by which the kernel runs `heddle-cni` under the file's name.

use std::fs;
use std::path::Path;

use cni::launcher;

use super::program;

/// The content of the standard names in `bin`. `None` if they have to be copies.
pub fn launcher_in(bin: &Path) -> Option<String> {
    launcher::text(&bin.join(program::NAME))
}

/// Whether the runtime may know a directory by another path, as when a container mounts `/opt/cni/bin` at `/host/opt/cni/bin`.
pub fn may_have_another_path(dir: &Path) -> bool {
    // If the mounts cannot be read, the result is `true`, and the copies that are then installed work at any path.
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    !is_mounted_in_place(dir, &mounts)
}

/// Whether the mount that contains `dir` has the same path as in its file system (proc_pid_mountinfo(5), fields 4 and 5).
fn is_mounted_in_place(dir: &Path, mounts: &str) -> bool {
    let containing = mounts.lines().filter_map(|line| {
        // The mount's id, its parent's id and the device come first.
        let mut fields = line.split(' ').skip(3);
        let root = fields.next()?;
        let mount_point = fields.next()?;
        dir.starts_with(mount_point).then_some((root, mount_point))
    });
    let innermost = containing.max_by_key(|(_, mount_point)| mount_point.len());
    // A directory on the root file system also counts, whichever part of a file system is mounted there.
    innermost.is_some_and(|(root, mount_point)| mount_point == "/" || mount_point == root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_of_a_container_is_in_place_only_at_its_own_path() {
        let mounts = "1 0 0:9 / / rw - overlay overlay rw\n\
                      2 1 8:1 /opt/cni/bin /opt/cni/bin rw - ext4 /dev/sda1 rw\n\
                      3 1 8:1 /opt/cni/bin /plugins rw - ext4 /dev/sda1 rw\n\
                      4 1 8:1 / /host rw - ext4 /dev/sda1 rw\n";
        for (dir, is_in_place) in [
            ("/opt/cni/bin", true),
            ("/usr/lib/cni", true),
            ("/plugins", false),
            ("/host/opt/cni/bin", false),
        ] {
            assert_eq!(
                is_mounted_in_place(dir.as_ref(), mounts),
                is_in_place,
                "{dir}"
            );
        }
        assert!(!is_mounted_in_place("/opt/cni/bin".as_ref(), ""));
    }
}
