//! Reads files and streams with a size limit. `docs/reference/files.md` lists each file's limit.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};
use nix::fcntl::OFlag;

use super::require_regular;

/// The maximum size of an input. Parsed TOML or JSON can take a hundred times as much memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// 1 MiB: configurations, keys, certificates and leases.
    Default,
    /// 4 MiB: a list of more than 20,000 nodes.
    Nodes,
    /// 8 MiB: a plugin's stdin, which may contain a mapping for every port.
    Call,
    /// 256 MiB: binaries, and state that grows with the cluster.
    Large,
}

impl Limit {
    fn mebibytes(self) -> u64 {
        match self {
            Self::Default => 1,
            Self::Nodes => 4,
            Self::Call => 8,
            Self::Large => 256,
        }
    }

    pub fn bytes(self) -> u64 {
        self.mebibytes() << 20
    }

    /// The error for an input that is too long. `finding` is the start of its message.
    fn exceeded(self, finding: &str) -> io::Error {
        let bytes = self.bytes();
        let mebibytes = self.mebibytes();
        let message = format!("{finding}, the maximum is {bytes} ({mebibytes} MiB)");
        io::Error::new(ErrorKind::FileTooLarge, message)
    }
}

/// Reads a regular file of at most [`Limit::Default`]. Never blocks, even if the path is a FIFO or
/// a device such as `/dev/zero`.
///
/// # Errors
/// If the file cannot be opened, is not a regular file, or is too long.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_up_to(path, Limit::Default)
}

/// Like [`read`], but with a custom limit.
pub fn read_up_to(path: &Path, limit: Limit) -> io::Result<Vec<u8>> {
    read_regular(path, OFlag::empty(), limit)
}

/// Like [`read`], but rejects a symbolic link. Use it for files that we wrote ourselves.
pub fn read_own(path: &Path) -> io::Result<Vec<u8>> {
    read_regular(path, OFlag::O_NOFOLLOW, Limit::Default)
}

/// Reads a UTF-8 text file like [`read`], and strips any byte order mark.
///
/// # Errors
/// Same as [`read`], plus `InvalidData` for other encodings.
pub fn read_text(path: &Path) -> io::Result<String> {
    read_text_up_to(path, Limit::Default)
}

/// Like [`read_text`], but with a custom limit.
pub fn read_text_up_to(path: &Path, limit: Limit) -> io::Result<String> {
    let content = read_up_to(path, limit)?;
    let bytes = without_utf8_mark(&content);
    reject_byte_order_mark(bytes)?;
    str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let valid = &bytes[..error.valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        let message = format!("line {line} is not valid UTF-8: save the file as UTF-8");
        io::Error::new(ErrorKind::InvalidData, message)
    })
}

/// Reads a stream, such as stdin, into an empty buffer. Stops one byte past the limit.
///
/// # Errors
/// If the stream cannot be read, or is too long.
pub fn read_stream(stream: impl Read, limit: Limit, bytes: &mut Vec<u8>) -> io::Result<()> {
    let length = stream.take(limit.bytes() + 1).read_to_end(bytes)?;
    if length as u64 > limit.bytes() {
        return Err(limit.exceeded("it is too long"));
    }
    Ok(())
}

/// Strips a leading UTF-8 byte order mark, if there is one.
fn without_utf8_mark(bytes: &[u8]) -> &[u8] {
    match Encoding::for_bom(bytes) {
        Some((encoding, length)) if encoding == UTF_8 => &bytes[length..],
        _ => bytes,
    }
}

/// Gives a clear error for the byte order mark that Windows editors add. JSON parsers would only
/// report an invalid first character.
///
/// # Errors
/// `InvalidData` if `bytes` starts with a byte order mark.
pub fn reject_byte_order_mark(bytes: &[u8]) -> io::Result<()> {
    let Some((encoding, _)) = Encoding::for_bom(bytes) else {
        return Ok(());
    };
    let encoding = encoding.name();
    let message = format!(
        "it starts with the byte order mark (BOM) of {encoding}: save the file as UTF-8 without a mark"
    );
    Err(io::Error::new(ErrorKind::InvalidData, message))
}

/// Reads a regular file, opening it with the extra `flags`.
fn read_regular(path: &Path, flags: OFlag, limit: Limit) -> io::Result<Vec<u8>> {
    let file = OpenOptions::new()
        .read(true)
        .custom_flags((flags | OFlag::O_NONBLOCK | OFlag::O_NOCTTY).bits())
        .open(path)?;
    let length = require_regular(&file)?.len();
    if length > limit.bytes() {
        return Err(limit.exceeded(&format!("the file has {length} bytes")));
    }
    // The length is only a hint: the file may still grow, and files in /proc report none. The
    // additional byte lets the read find the end without a reallocation.
    let mut bytes = Vec::with_capacity(length as usize + 1);
    read_stream(file, limit, &mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::symlink;

    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;

    #[test]
    fn only_regular_files_of_limited_length_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        fs::write(&file, "text").unwrap();
        symlink(&file, &link).unwrap();
        assert_eq!(read(&link).unwrap(), b"text");
        assert_eq!(read_own(&file).unwrap(), b"text");
        assert!(read_own(&link).is_err());

        let fifo = dir.path().join("fifo");
        mkfifo(&fifo, Mode::S_IRWXU).unwrap();
        for path in [Path::new("/dev/zero"), &fifo] {
            let error = read(path).unwrap_err();
            assert_eq!(error.to_string(), "it is not a regular file");
        }
        let error = read(dir.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::IsADirectory);

        File::options()
            .write(true)
            .open(&file)
            .and_then(|file| file.set_len(Limit::Default.bytes() + 1))
            .unwrap();
        assert_eq!(read(&file).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_stream_is_read_up_to_the_limit() {
        let limit = Limit::Default;
        let mut bytes = Vec::new();
        read_stream(io::repeat(0).take(limit.bytes()), limit, &mut bytes).unwrap();
        assert_eq!(bytes.len(), 1 << 20);
        let error = read_stream(io::repeat(0), limit, &mut Vec::new()).unwrap_err();
        assert!(error.to_string().ends_with("(1 MiB)"), "{error}");
    }

    #[test]
    fn text_is_utf8_with_or_without_a_byte_order_mark() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let text = |bytes: &[u8]| {
            fs::write(&file, bytes).unwrap();
            read_text(&file).map_err(|error| error.to_string())
        };
        assert_eq!(text(b"\xef\xbb\xbfa").unwrap(), "a");
        assert!(text(b"\xff\xfea\0").unwrap_err().contains("UTF-16"));
        assert!(text(b"a\n# M\xfcller").unwrap_err().starts_with("line 2 "));
    }
}
