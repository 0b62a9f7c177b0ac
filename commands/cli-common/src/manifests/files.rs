//! The files that the options name.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_access::documents::load;

use super::Error;
use crate::output::{Failure, Result};

/// As for kubectl.
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];

/// Parses each file. A directory stands for its manifests, in the order of their names.
pub fn read_each<T>(
    paths: &[PathBuf],
    is_recursive: bool,
    parse: impl Fn(&[u8]) -> std::result::Result<T, Error>,
) -> Result<Vec<T>> {
    let mut files = Vec::new();
    for path in paths {
        if path.is_dir() {
            list(path, is_recursive, &mut files).map_err(|error| invalid(path, &error))?;
        } else {
            files.push(path.clone());
        }
    }
    files
        .iter()
        .map(|file| {
            load(file)
                .map_err(Error::from)
                .and_then(|bytes| parse(&bytes))
                .map_err(|error| invalid(file, &error))
        })
        .collect()
}

/// Links to directories are not followed.
fn list(directory: &Path, is_recursive: bool, files: &mut Vec<PathBuf>) -> io::Result<()> {
    let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        if !entry.file_type()?.is_dir() {
            files.extend(Some(path).filter(|path| {
                path.extension()
                    .and_then(OsStr::to_str)
                    .is_some_and(|end| EXTENSIONS.contains(&end))
            }));
        } else if is_recursive {
            list(&path, is_recursive, files)?;
        }
    }
    Ok(())
}

fn invalid(path: &Path, error: &dyn std::error::Error) -> Failure {
    match path.to_str() {
        Some("-") => Failure::invalid_input(format!("the standard input: {error}")),
        _ => Failure::invalid_input(format!("{}: {error}", path.display())),
    }
}
