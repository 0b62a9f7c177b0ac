//! Detects changes to a file without reading it.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

/// The metadata that changes when a file is written or replaced. The ctime also changes with the
/// file's owner and mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileVersion {
    device: u64,
    inode: u64,
    size: u64,
    change_seconds: i64,
    change_nanoseconds: i64,
}

impl From<Metadata> for FileVersion {
    fn from(metadata: Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            size: metadata.len(),
            change_seconds: metadata.ctime(),
            change_nanoseconds: metadata.ctime_nsec(),
        }
    }
}
