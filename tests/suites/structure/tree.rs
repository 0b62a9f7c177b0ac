//! The files of the repository. All paths are relative to its top directory.
use std::fs;
use std::path::{Path, PathBuf};

use lab::find::workspace;

/// Directories that are not committed.
pub const OUTPUT: [&str; 3] = [".git", "dist", "target"];

/// The files with this extension in and below a directory, sorted. Does not follow symbolic links.
pub fn files(directory: &str, extension: &str) -> Vec<PathBuf> {
    let mut found = all_files(directory);
    found.retain(|path| path.extension().is_some_and(|found| found == extension));
    found
}

/// Like [`files`], but returns all files regardless of their extension.
pub fn all_files(directory: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![PathBuf::from(directory)];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(workspace().join(&directory)).unwrap() {
            let entry = entry.unwrap();
            let path = directory.join(entry.file_name());
            if !entry.file_type().unwrap().is_dir() {
                found.push(path);
            } else if !OUTPUT.iter().any(|name| path.ends_with(name)) {
                pending.push(path);
            }
        }
    }
    found.sort();
    found
}

/// The content of all [`files`].
pub fn read_all(directory: &str, extension: &str) -> String {
    files(directory, extension).iter().map(read).collect()
}

/// The source files of the daemon and of its model, each without its unit tests.
pub fn daemon_sources() -> Vec<(PathBuf, String)> {
    let mut all = [
        files("overlay-daemon/src", "rs"),
        files("lib/node-api/src", "rs"),
    ]
    .concat();
    all.retain(|path| !path.to_string_lossy().contains("tests"));
    let without_tests = |path: PathBuf| {
        let source = read(&path);
        let end = source.find("\nmod tests {").unwrap_or(source.len());
        (path, source[..end].to_owned())
    };
    all.into_iter().map(without_tests).collect()
}

pub fn read(path: impl AsRef<Path>) -> String {
    let path = workspace().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

pub fn exists(path: impl AsRef<Path>) -> bool {
    workspace().join(path).exists()
}
