//! The manifest: the files that installations created in a plugin directory, so that exactly these
//! can be removed.
//!
//! Each line is one of `file SHA256 PATH`, `link TARGET PATH`, `saved PATH` (another program's
//! file, now `PATH.before-heddle`) and `dir PATH`. An update adds lines and keeps those of earlier
//! versions.

use std::collections::BTreeSet;
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::error::{Error, Result};
use super::files::{FileState, Fingerprint, StagedFile};
use super::program;

pub const NAME: &str = ".heddle.manifest";

/// One line of the manifest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ManifestEntry {
    Installed(Fingerprint, PathBuf),
    /// Another program's file that has a backup.
    Backup(PathBuf),
    /// A directory that an installation created.
    Dir(PathBuf),
}

impl ManifestEntry {
    /// Returns `None` for an unrecognized line.
    fn parse(line: &str) -> Option<Self> {
        let (kind, rest) = line.split_once(' ')?;
        let installed = |fingerprint: fn(String) -> Fingerprint| {
            let (value, path) = rest.split_once(' ')?;
            Some(Self::Installed(fingerprint(value.to_owned()), path.into()))
        };
        match kind {
            "file" => installed(Fingerprint::File),
            "link" => installed(Fingerprint::Link),
            "saved" => Some(Self::Backup(rest.into())),
            "dir" => Some(Self::Dir(rest.into())),
            _ => None,
        }
    }

    fn path_mut(&mut self) -> &mut PathBuf {
        match self {
            Self::Installed(_, path) | Self::Backup(path) | Self::Dir(path) => path,
        }
    }
}

impl fmt::Display for ManifestEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Installed(Fingerprint::File(digest), path) => {
                write!(f, "file {digest} {}", path.display())
            }
            Self::Installed(Fingerprint::Link(target), path) => {
                write!(f, "link {target} {}", path.display())
            }
            Self::Backup(path) => write!(f, "saved {}", path.display()),
            Self::Dir(path) => write!(f, "dir {}", path.display()),
        }
    }
}

#[derive(Debug)]
pub struct Manifest {
    path: PathBuf,
    was_found: bool,
    entries: BTreeSet<ManifestEntry>,
}

impl Manifest {
    /// Reads the manifest of a plugin directory. The manifest is empty if the file does not exist.
    pub fn read(bin: &Path) -> Result<Self> {
        let path = bin.join(NAME);
        let text = match cni::files::read_text(&path) {
            Ok(text) => Some(text),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(Error::file("read", &path)(error)),
        };
        let lines = text.iter().flat_map(|text| text.lines());
        let mut entries: Vec<_> = lines.filter_map(ManifestEntry::parse).collect();
        let recorded_dirs = recorded_dirs(&entries);
        relocate(&mut entries, &recorded_dirs, bin);
        Ok(Self {
            path,
            was_found: text.is_some(),
            entries: entries.into_iter().collect(),
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the file existed when it was read.
    pub fn was_found(&self) -> bool {
        self.was_found
    }

    /// Whether an installation created this file with this content.
    pub fn installed(&self, state: &FileState, path: &Path) -> bool {
        match state {
            FileState::Present(fingerprint) => {
                let entry = ManifestEntry::Installed(fingerprint.clone(), path.to_owned());
                self.entries.contains(&entry)
            }
            FileState::Absent | FileState::Other => false,
        }
    }

    /// Whether an installation created a file with this path.
    pub fn lists(&self, path: &Path) -> bool {
        self.installed_files().contains(path)
    }

    /// Whether an installation created a regular file with this path.
    pub fn lists_regular(&self, path: &Path) -> bool {
        self.entries.iter().any(
            |entry| matches!(entry, ManifestEntry::Installed(Fingerprint::File(_), listed) if listed == path),
        )
    }

    /// Whether an installation moved another program's file from this path to its backup.
    pub fn has_backup(&self, path: &Path) -> bool {
        self.entries
            .contains(&ManifestEntry::Backup(path.to_owned()))
    }

    pub fn installed_files(&self) -> BTreeSet<&Path> {
        let files = self.entries.iter().filter_map(|entry| match entry {
            ManifestEntry::Installed(_, path) => Some(path.as_path()),
            ManifestEntry::Backup(_) | ManifestEntry::Dir(_) => None,
        });
        files.collect()
    }

    /// The directories that installations created.
    pub fn dirs(&self) -> impl Iterator<Item = PathBuf> + '_ {
        self.entries.iter().filter_map(|entry| match entry {
            ManifestEntry::Dir(path) => Some(path.clone()),
            ManifestEntry::Installed(..) | ManifestEntry::Backup(_) => None,
        })
    }

    pub fn extend(&mut self, entries: impl IntoIterator<Item = ManifestEntry>) {
        self.entries.extend(entries);
    }

    /// Atomically replaces the manifest file.
    pub fn write(&self) -> Result<()> {
        let lines = self.entries.iter().map(|entry| format!("{entry}\n"));
        let text: String = lines.collect();
        StagedFile::file(&self.path, text.as_bytes(), 0o644)?.publish()
    }
}

/// The paths that the manifest's directory had at install time. The binary always lives in that
/// directory, so these are the parents of its entries.
fn recorded_dirs(entries: &[ManifestEntry]) -> BTreeSet<PathBuf> {
    entries
        .iter()
        .filter_map(|entry| match entry {
            ManifestEntry::Installed(Fingerprint::File(_), path)
                if path.ends_with(program::NAME) =>
            {
                path.parent()
            }
            _ => None,
        })
        .map(Path::to_owned)
        .collect()
}

/// Rewrites all entries from the directory's `previous` paths to its current path, `bin`. The paths
/// differ if, for example, a container mounts the directory.
fn relocate(entries: &mut [ManifestEntry], previous: &BTreeSet<PathBuf>, bin: &Path) {
    for path in entries.iter_mut().map(ManifestEntry::path_mut) {
        let is_in_directory = path
            .parent()
            .is_some_and(|parent| previous.contains(parent));
        if is_in_directory {
            *path = bin.join(path.file_name().unwrap_or_default());
        } else if previous.contains(path) {
            *path = bin.to_owned();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn manifest_follows_a_moved_directory() {
        let directory = tempfile::tempdir().unwrap();
        let bin = directory.path();
        let text = "dir /opt/cni\ndir /opt/cni/bin\nfile 12ab /etc/cni/net.d/10-heddle.conflist\n\
                    file 34cd /opt/cni/bin/heddle-cni\nlink heddle-cni /opt/cni/bin/a b\nsaved /opt/cni/bin/a b\ninvalid\n";
        fs::write(bin.join(NAME), text).unwrap();
        let manifest = Manifest::read(bin).unwrap();
        let link = FileState::Present(Fingerprint::Link("heddle-cni".into()));
        let file = |digest: &str| FileState::Present(Fingerprint::File(digest.into()));
        assert!(manifest.was_found());
        assert!(manifest.installed(&link, &bin.join("a b")));
        assert!(manifest.has_backup(&bin.join("a b")));
        assert!(!manifest.installed(&link, Path::new("/opt/cni/bin/a b")));
        let conf = Path::new("/etc/cni/net.d/10-heddle.conflist");
        assert!(manifest.installed(&file("12ab"), conf));
        assert!(!manifest.installed(&file("34cd"), conf));
        let dirs: Vec<_> = manifest.dirs().collect();
        assert_eq!(dirs, [PathBuf::from("/opt/cni"), bin.to_owned()]);

        manifest.write().unwrap();
        let written = fs::read_to_string(bin.join(NAME)).unwrap();
        let bin = bin.display();
        for line in [format!("link heddle-cni {bin}/a b"), format!("dir {bin}")] {
            assert!(written.lines().any(|other| other == line), "{written}");
        }
    }
}
