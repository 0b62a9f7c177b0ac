//! Caches a server's data on disk, so that a rebooted node keeps working while the server is
//! unreachable.

use std::io::{self, BufWriter, Write};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use node_host::state_file::{self, IfDamaged};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::State;
use super::state_files::{self, PendingWrites};

/// A JSON file with a value of type `T`.
#[derive(Debug)]
pub struct Cache<T> {
    path: PathBuf,
    consequence: &'static str,
    writes: PendingWrites,
    value: PhantomData<fn(T) -> T>,
}

impl<T: Serialize + DeserializeOwned + Send + 'static> Cache<T> {
    /// `consequence` is appended to the warning if the file can't be written.
    pub fn new(state: &State, path: PathBuf, consequence: &'static str) -> Self {
        Self {
            path,
            consequence,
            writes: state.shared(),
            value: PhantomData,
        }
    }

    /// Reads the file that a previous daemon left. A damaged file is [set
    /// aside](state_file::set_aside).
    pub fn load(&self) -> Option<T> {
        state_file::load(&self.path, IfDamaged::SetAside)
    }

    /// Schedules `value` to be written within two seconds or at exit, unless a newer value replaces
    /// it first. Doesn't block. Failed writes are retried.
    pub fn store(&self, value: T) {
        self.store_with(|| Some(value));
    }

    /// Starts the scheduled writes of all caches immediately.
    pub fn hurry(&self) {
        self.writes.hurry();
    }

    /// Like [`Self::store`], but for values that are expensive to copy: `value` is called on the
    /// writer thread. If it returns `None`, the previous value is kept.
    pub fn store_with(&self, value: impl FnOnce() -> Option<T> + Send + 'static) {
        let path = self.path.clone();
        let consequence = self.consequence;
        self.writes.set(self.path.clone(), move || {
            let value = value()?;
            let write = move || {
                write_json(&path, &value).map_err(|error| {
                    format!("cannot write {}: {error}: {consequence}", path.display())
                })
            };
            Some(Box::new(write))
        });
    }
}

fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    state_files::replace(path, |file| {
        let mut file = BufWriter::new(file);
        serde_json::to_writer(&mut file, value)?;
        file.flush()
    })
}

#[cfg(test)]
mod tests {
    use node_api::config::Config;
    use tokio::time::sleep;

    use super::*;
    use crate::core::state_files::RETRY_DELAY;
    use crate::core::{Context, Exit};

    #[tokio::test]
    async fn the_latest_value_is_on_disk_after_the_exit() {
        let directory = tempfile::tempdir().unwrap();
        let mut context = Context::new(Config::default(), &[]);
        let cache = || Cache::new(&context.state, directory.path().join("new/cache"), "");
        let (writer, reader) = (cache(), cache());
        writer.store(1);
        context.at_exit(async move { writer.store(2) });
        assert_eq!(reader.load(), None);
        context.exit(Exit::Stop).await;
        assert_eq!(reader.load(), Some(2));
    }

    #[tokio::test]
    async fn a_damaged_file_is_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cache");
        std::fs::write(&path, "[1,").unwrap();
        let context = Context::new(Config::default(), &[]);
        let cache = Cache::new(&context.state, path.clone(), "");
        assert_eq!(cache.load(), None);
        cache.store(1);
        context.exit(Exit::Stop).await;
        assert_eq!(cache.load(), Some(1));
        let kept = std::fs::read(path.with_extension("damaged")).unwrap();
        assert_eq!(kept, b"[1,");
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_write_is_repeated_with_the_latest_value() {
        let root = tempfile::tempdir().unwrap();
        let obstacle = root.path().join("state");
        std::fs::write(&obstacle, "").unwrap();
        let context = Context::new(Config::default(), &[]);
        let cache = Cache::new(&context.state, obstacle.join("cache"), "");
        for value in [Some(1), Some(2), None] {
            cache.store_with(move || value);
            sleep(RETRY_DELAY).await;
        }
        std::fs::remove_file(&obstacle).unwrap();
        sleep(RETRY_DELAY * 2).await;
        assert_eq!(cache.load(), Some(2));
    }
}
