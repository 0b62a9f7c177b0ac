//! Kernel settings in `/proc/sys`. The settings below `net` belong to the network namespace of the
//! calling thread; use [`crate::netns::Netns::run`] for another one.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use crate::error::{Error, Result};

/// The usual mount point.
const PROC_SYS: Tree<&str> = Tree("/proc/sys");

/// The size of the first read, in bytes. Most settings are shorter.
const FIRST_READ: usize = 64;

/// A directory with kernel settings. In most containers `/proc/sys` is read-only, and the host's
/// settings are mounted at another path.
#[derive(Clone, Copy, Debug)]
pub struct Tree<P>(P);

impl<P: AsRef<Path>> Tree<P> {
    pub fn new(root: P) -> Self {
        Self(root)
    }

    /// Reads a setting without surrounding white space. `key` is a path such as
    /// `net/ipv4/ip_forward`, so that dots in interface names need no escaping. Equivalent to
    /// `sysctl -n KEY`.
    ///
    /// # Errors
    /// If the setting does not exist or cannot be read.
    pub fn get(&self, key: &str) -> Result<String> {
        let text = self.path(key).and_then(read_setting);
        let text = text.map_err(Error::io(format!("read sysctl {key}")))?;
        Ok(text.trim().to_owned())
    }

    /// Writes a setting. Equivalent to `sysctl -w KEY=VALUE`.
    ///
    /// # Errors
    /// If the setting does not exist or cannot be written.
    pub fn set(&self, key: &str, value: &str) -> Result<()> {
        let path = self.path(key);
        path.and_then(|path| fs::write(path, value))
            .map_err(Error::io(format!("set sysctl {key} to {value}")))
    }

    /// Writes a setting unless it already has this value. Returns whether it was written.
    pub fn ensure(&self, key: &str, value: &str) -> Result<bool> {
        if self.get(key)? == value {
            return Ok(false);
        }
        self.set(key, value)?;
        Ok(true)
    }

    /// The path of a setting's file. Rejects keys that escape the directory, because keys may come
    /// from files saved by earlier calls.
    fn path(&self, key: &str) -> io::Result<PathBuf> {
        let mut parts = Path::new(key).components();
        let stays_inside = parts.all(|part| matches!(part, Component::Normal(_)));
        if stays_inside {
            Ok(self.0.as_ref().join(key))
        } else {
            Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "this is no path below /proc/sys",
            ))
        }
    }
}

/// Reads the file of a setting, with fewer system calls than [`fs::read_to_string`].
fn read_setting(path: PathBuf) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut text = vec![0; FIRST_READ];
    let length = file.read(&mut text)?;
    text.truncate(length);
    // The kernel returns as much of a setting as fits, so a shorter read has reached the end.
    if length == FIRST_READ {
        file.read_to_end(&mut text)?;
    }
    String::from_utf8(text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Calls [`Tree::get`] on `/proc/sys`.
pub fn get(key: &str) -> Result<String> {
    PROC_SYS.get(key)
}

/// Calls [`Tree::set`] on `/proc/sys`.
pub fn set(key: &str, value: &str) -> Result<()> {
    PROC_SYS.set(key, value)
}

/// Calls [`Tree::ensure`] on `/proc/sys`.
pub fn ensure(key: &str, value: &str) -> Result<bool> {
    PROC_SYS.ensure(key, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_any_length_are_read_completely() {
        let directory = tempfile::tempdir().unwrap();
        let tree = Tree::new(directory.path());
        for length in [0, FIRST_READ - 1, FIRST_READ, 100 * FIRST_READ] {
            let value = "1".repeat(length);
            tree.set("key", &value).unwrap();
            assert_eq!(tree.get("key").unwrap(), value);
        }
    }

    #[test]
    fn keys_cannot_escape_proc_sys() {
        let outside = std::env::temp_dir().join(format!("heddle-sysctl-{}", std::process::id()));
        fs::write(&outside, "as it was").unwrap();
        let tree = Tree::new("/tmp/heddle-no-such-tree");
        let name = outside.file_name().unwrap().to_str().unwrap();
        for key in [
            outside.to_str().unwrap(),
            &format!("../{name}"),
            &format!("net/../../{name}"),
        ] {
            assert!(
                tree.get(key).is_err() && tree.set(key, "ours").is_err(),
                "{key}"
            );
        }
        assert_eq!(fs::read_to_string(&outside).unwrap(), "as it was");
        fs::remove_file(&outside).unwrap();
    }
}
