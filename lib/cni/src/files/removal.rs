//! Removes Heddle's files from a directory, and leaves all other files in place.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::{fs, net};

use super::is_missing;

/// Removes each file in `directory` for whose name `is_own` returns true, along with the file's
/// temporary and damaged copies. Then removes the directory if it is empty. Returns whether
/// anything was removed.
///
/// # Errors
/// If the directory cannot be listed, or one of these files cannot be removed.
pub fn remove_own(directory: &Path, is_own: impl Fn(&str) -> bool) -> io::Result<bool> {
    let entries = match fs::read_dir(directory) {
        Err(error) if is_missing(&error) => return Ok(false),
        entries => entries?,
    };
    let mut has_removed = false;
    for entry in entries {
        let entry = entry?;
        if is_own(original(&entry.file_name().to_string_lossy())) && !entry.file_type()?.is_dir() {
            fs::remove_file(entry.path())?;
            has_removed = true;
        }
    }
    match fs::remove_dir(directory) {
        Ok(()) => Ok(true),
        // Keep the directory if it still contains other files, or if the administrator has made it
        // a mount point or a symlink.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::DirectoryNotEmpty | ErrorKind::ResourceBusy | ErrorKind::NotADirectory
            ) =>
        {
            Ok(has_removed)
        }
        Err(error) => Err(error),
    }
}

/// Whether `host-local` writes a file of this name in a network's lease directory.
pub fn belongs_to_leases(name: &str) -> bool {
    name.parse::<net::IpAddr>().is_ok() || name == "lock" || name.starts_with("last_reserved_ip.")
}

/// If `name` is a temporary or damaged copy of a file, returns the name of the original file.
/// Otherwise returns `name`.
fn original(name: &str) -> &str {
    let temporary = name
        .strip_prefix('.')
        .and_then(|it| it.strip_suffix(".tmp"));
    let is_counter = |suffix: &str| {
        let number = suffix.strip_prefix('.');
        suffix.is_empty() || number.is_some_and(|number| number.parse::<u32>().is_ok())
    };
    let damaged = name.split_once(".damaged");
    let damaged = damaged.filter(|(_, suffix)| is_counter(suffix));
    temporary.or(damaged.map(|(name, _)| name)).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_others_stay_with_their_directory() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("state");
        fs::create_dir_all(directory.join("backups")).unwrap();
        let own = [
            "a.json",
            ".a.json.tmp",
            "a.json.damaged",
            "a.json.damaged.2",
        ];
        let foreign = ["a.json.bak", "a.json.damaged.mine", "notes"];
        for name in own.iter().chain(&foreign) {
            fs::write(directory.join(name), "").unwrap();
        }
        let remove = || remove_own(&directory, |name| name == "a.json").unwrap();
        assert!(remove() && !remove());
        assert!(!own.iter().any(|name| directory.join(name).exists()));
        for name in foreign {
            fs::remove_file(directory.join(name)).unwrap();
        }
        fs::remove_dir(directory.join("backups")).unwrap();
        assert!(remove() && !directory.exists() && !remove());
    }
}
