//! Opens files that are modified in place because replacing them would be too slow. A write must
//! never reach another file through a link, or block on a FIFO.

use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::OFlag;

use crate::files;

/// Opens a regular file that has no other hard links.
///
/// # Errors
/// `InvalidInput` for a symbolic link, hard link or special file; otherwise any error from open(2).
pub fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    open_with_metadata(path, options).map(|(file, _)| file)
}

fn open_with_metadata(path: &Path, options: &mut OpenOptions) -> io::Result<(File, Metadata)> {
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let file = options.custom_flags(flags.bits()).open(path);
    // `ELOOP` means a symbolic link. `ENXIO` means a socket, or a FIFO without a reader.
    let file = file.map_err(|error| match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::ELOOP | Errno::ENXIO) => not_own(),
        _ => error,
    })?;
    let metadata = require_own(&file)?;
    Ok((file, metadata))
}

/// Like [`open`], but creates the file with `mode` if it is missing, and replaces a link or special
/// file at that path.
pub fn open_or_replace(path: &Path, options: &mut OpenOptions, mode: u32) -> io::Result<File> {
    match open_and_verify_name(path, options.create(true).mode(mode)) {
        // A link or a special file is in the way.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            files::create(path, mode)?;
            open(path, options)
        }
        opened => opened,
    }
}

/// Like [`open`], but also checks that `path` is still the file's only name. A hard link could have
/// been removed between open(2) and reading the link count.
fn open_and_verify_name(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let (file, opened) = open_with_metadata(path, options)?;
    let named = path.symlink_metadata()?;
    if named.nlink() == 1 && named.ino() == opened.ino() {
        Ok(file)
    } else {
        Err(not_own())
    }
}

/// Checks that an open file is a regular file with no other hard links, and returns its metadata.
///
/// # Errors
/// `InvalidInput` if it is not.
pub fn require_own(file: &File) -> io::Result<Metadata> {
    let metadata = file.metadata()?;
    // The count is 0 if the file was removed after it was opened.
    if metadata.is_file() && metadata.nlink() <= 1 {
        Ok(metadata)
    } else {
        Err(not_own())
    }
}

fn not_own() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidInput,
        "it is a link or a special file: remove it",
    )
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;
    use std::os::unix::fs::symlink;

    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;

    #[test]
    fn links_and_fifos_are_replaced_and_own_files_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let [other, hard, soft, fifo] =
            ["other", "hard", "soft", "fifo"].map(|name| dir.path().join(name));
        fs::write(&other, "theirs").unwrap();
        fs::hard_link(&other, &hard).unwrap();
        symlink(&other, &soft).unwrap();
        mkfifo(&fifo, Mode::S_IRWXU).unwrap();
        for path in [hard, soft, fifo] {
            let error = open(&path, File::options().append(true)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
            for part in ["ou", "rs"] {
                let mut file = open_or_replace(&path, File::options().append(true), 0o600).unwrap();
                file.write_all(part.as_bytes()).unwrap();
            }
            assert_eq!(fs::read_to_string(&path).unwrap(), "ours");
            assert_eq!(fs::read_to_string(&other).unwrap(), "theirs");
        }
    }
}
