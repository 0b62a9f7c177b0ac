//! The gossip protocol's state file.
//!
//! The caller drives the writes: `set` stores a state, `begin_write` starts to write it, and
//! `written` must be awaited before the next write can start.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cni::files::{self, JsonError, Limit};
use gossip::{PersistentState, StateWriter};
use node_api::Problem;
use tokio::task::JoinHandle;

use crate::core::state_files;

/// Interval between attempts to read or write a file that cannot be accessed.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of datagrams held for one write. Any more are dropped.
const MAX_WAITING: usize = 1024;

pub(super) type OutgoingDatagram = (SocketAddr, Vec<u8>);

/// Writes the state in the background, so that probes are answered while the disk is slow. Holds
/// back the datagrams that depend on it.
#[derive(Debug)]
pub(super) struct GossipFile {
    path: PathBuf,
    writer: StateWriter,
    /// The running write, and the datagrams that wait for it.
    writing: Option<(JoinHandle<io::Result<()>>, Vec<OutgoingDatagram>)>,
    /// The datagrams that wait for the next write.
    waiting: Vec<OutgoingDatagram>,
    last_attempt: Instant,
    /// Why the last write failed.
    problem: Option<Problem>,
}

impl GossipFile {
    /// `state` is the file's current content.
    pub fn new(path: PathBuf, state: Option<&PersistentState>) -> Self {
        Self {
            path,
            writer: StateWriter::new(state),
            writing: None,
            waiting: Vec::new(),
            last_attempt: Instant::now(),
            problem: None,
        }
    }

    /// Replaces the state to be written.
    pub fn set(&mut self, state: Box<PersistentState>) {
        self.writer.set(state);
    }

    /// Returns the datagram if it may be sent at once. Otherwise it is held until the state on
    /// which it depends is on disk, and [`Self::written`] returns it.
    pub fn pass_or_hold(
        &mut self,
        datagram: OutgoingDatagram,
        requires_store: bool,
    ) -> Option<OutgoingDatagram> {
        if self.writer.may_send(requires_store) {
            return Some(datagram);
        }
        // The datagram can wait on the running write only if that write has the newest state.
        let waiting = match &mut self.writing {
            Some((_, waiting)) if !self.writer.is_pending() => waiting,
            _ => &mut self.waiting,
        };
        if waiting.len() < MAX_WAITING {
            waiting.push(datagram);
        }
        None
    }

    /// Starts to write the pending state, at most once per [`RETRY_INTERVAL`] after a failure.
    pub fn begin_write(&mut self) {
        if self.problem.is_some() && self.last_attempt.elapsed() < RETRY_INTERVAL {
            return;
        }
        if let Some(state) = self.writer.begin() {
            let path = self.path.clone();
            let bytes = serde_json::to_vec(state);
            let write = tokio::spawn(async move { state_files::write(path, bytes?).await });
            self.writing = Some((write, std::mem::take(&mut self.waiting)));
            self.last_attempt = Instant::now();
        }
    }

    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Whether the current claim differs from the one on disk.
    pub fn has_claim_changed(&self) -> bool {
        self.writer.has_claim_changed()
    }

    /// Waits for the running write and returns the datagrams that it releases. Never completes if
    /// no write is running. Cancel safe.
    pub async fn written(&mut self) -> Vec<OutgoingDatagram> {
        let Some((write, waiting)) = &mut self.writing else {
            return std::future::pending().await;
        };
        let written = write.await.unwrap_or_else(|panic| Err(panic.into()));
        // After a failure the datagrams are dropped, like lost ones.
        let released = if written.is_ok() {
            std::mem::take(waiting)
        } else {
            Vec::new()
        };
        self.writing = None;
        self.writer.finish(&written);
        let problem = written.err().map(|error| {
            let cause = format!("cannot write the gossip state: {error}");
            let remedy = "free disk space; until then this node neither claims nor grants subnets";
            Problem::new(self.path.display(), cause).with_remedy(remedy)
        });
        if let Some(problem) = &problem
            && self.problem.as_ref() != Some(problem)
        {
            tracing::error!("{problem}");
        }
        self.problem = problem;
        released
    }

    pub fn is_claim_stored(&self) -> bool {
        self.writer.is_claim_stored()
    }

    /// Why the state cannot be written.
    pub fn problem(&self) -> Option<&Problem> {
        self.problem.as_ref()
    }
}

/// Reads the state and migrates it to the current format. Returns `None` if there is no file.
///
/// # Errors
/// If the file is damaged or cannot be read. The node must not start with an empty state instead:
/// as an elector, it would forget which subnets it has granted.
pub(super) fn load(path: &Path) -> Result<Option<PersistentState>, Problem> {
    let state = files::read_json(path, Limit::Large).map_err(|error| match error {
        JsonError::Damaged(error) => {
            Problem::new(path.display(), format!("the file is damaged: {error}"))
                .with_remedy("restore it from a backup, or run `heddle join TOKEN` here")
        }
        JsonError::Unreadable(error) => {
            Problem::new(path.display(), format!("cannot read it: {error}"))
        }
    })?;
    Ok(state.map(PersistentState::migrate))
}
