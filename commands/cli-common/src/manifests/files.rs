//! Reads the files and directories passed to options such as `--filename`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_access::documents::load;

use super::Error;
use crate::output::{Failure, Result, print_error};

/// In a directory, only files with these extensions are read, as in kubectl.
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];

/// Parses each file. A directory expands to the manifests in it, sorted by name.
pub fn read_each<T>(
    paths: &[PathBuf],
    is_recursive: bool,
    parse: impl Fn(&[u8]) -> std::result::Result<T, Error>,
) -> Result<Vec<T>> {
    let mut files = Vec::new();
    for path in paths {
        if path.is_dir() {
            add_manifests(path, is_recursive, &mut files).map_err(|error| invalid(path, &error))?;
        } else {
            files.push(path.clone());
        }
    }
    let read_and_parse = |file: &PathBuf| {
        let bytes = load(file).map_err(|error| invalid(file, &Error::from(error)))?;
        if let Some(line) = second_kind(&bytes) {
            print_error(&format!(
                "warning: {}: line {line} has a second \"kind\", so only the last object counts: separate objects by a line with ---",
                display_name(file)
            ));
        }
        parse(&bytes).map_err(|error| invalid(file, &error))
    };
    files.iter().map(read_and_parse).collect()
}

/// Returns the number of the first line that repeats the `kind` key within a YAML document. If a
/// key is duplicated, kubectl silently uses the last value.
fn second_kind(bytes: &[u8]) -> Option<usize> {
    let mut has_kind = false;
    for (number, line) in (1..).zip(bytes.split(|byte| *byte == b'\n')) {
        if line.starts_with(b"---") {
            has_kind = false;
        } else if line.starts_with(b"kind:") {
            if has_kind {
                return Some(number);
            }
            has_kind = true;
        }
    }
    None
}

/// Appends a directory's manifests to `files`, sorted by name. Symlinks to directories are not
/// followed.
fn add_manifests(directory: &Path, is_recursive: bool, files: &mut Vec<PathBuf>) -> io::Result<()> {
    let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            if is_recursive {
                add_manifests(&path, is_recursive, files)?;
            }
        } else if has_manifest_extension(&path) {
            files.push(path);
        }
    }
    Ok(())
}

fn has_manifest_extension(path: &Path) -> bool {
    let extension = path.extension().and_then(OsStr::to_str);
    extension.is_some_and(|extension| EXTENSIONS.contains(&extension))
}

fn invalid(path: &Path, error: &dyn std::error::Error) -> Failure {
    Failure::invalid_input(format!("{}: {error}", display_name(path)))
}

/// The file's name for use in messages. As in kubectl, `-` means standard input.
fn display_name(path: &Path) -> String {
    match path.to_str() {
        Some("-") => "the standard input".to_owned(),
        _ => path.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_separator_between_objects_is_noticed() {
        assert_eq!(second_kind(b"kind: A\nspec: {}\nkind: B\n"), Some(3));
        assert_eq!(
            second_kind(b"kind: A\n---\nkind: List\nitems:\n- kind: B\n"),
            None
        );
    }
}
