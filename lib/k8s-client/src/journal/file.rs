//! Blocking writes to a journal file.

use std::fs::{self, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use cni::files::{self, Durability};

use super::format::Snapshot;

const MODE: u32 = 0o600;

#[derive(Debug)]
pub(super) struct JournalFile {
    pub path: Arc<Path>,
    /// The length of the file's known-good prefix. The next write overwrites anything after it.
    pub length: usize,
}

impl JournalFile {
    /// Appends lines after the known-good prefix and syncs them to disk. Only the first write
    /// creates the file: recreating a deleted file would leave it without the earlier lines.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.length == 0
            && let Some(directory) = self.path.parent()
        {
            fs::create_dir_all(directory)?;
        }
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(self.length == 0)
            .truncate(false)
            .mode(MODE)
            .open(&self.path)?;
        file.set_len(self.length as u64)?;
        file.write_all_at(bytes, self.length as u64)?;
        file.sync_data()?;
        self.length += bytes.len();
        Ok(())
    }

    /// Rewrites the file without the lines that later ones have replaced. The file has to end with
    /// a checkpoint.
    pub fn compact(&mut self) -> io::Result<()> {
        let snapshot = Snapshot::read(&self.path)?
            .filter(|snapshot| snapshot.length == self.length)
            .ok_or_else(|| io::Error::other("another program has changed it"))?;
        let mut length = 0;
        files::replace_with(&self.path, MODE, Durability::Fsync, |file| {
            let mut file = BufWriter::new(file);
            for line in snapshot.lines() {
                length += line.len();
                file.write_all(&line)?;
            }
            file.flush()
        })?;
        self.length = length;
        Ok(())
    }
}
