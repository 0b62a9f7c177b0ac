//! Tracks which part of the persistent state is on disk: the driver's side of
//! [`Output::Store`](crate::Output::Store).
//!
//! The driver passes each new state to [`StateWriter::set`], writes what [`StateWriter::begin`]
//! returns, and reports the result to [`StateWriter::finish`]. A state that is replaced before its
//! write has begun is never written.

use crate::claim::Claim;
use crate::interface::PersistentState;

/// The state that still has to be written, and the claim that is on disk.
#[derive(Debug, Default)]
pub struct StateWriter {
    pending: Option<Box<PersistentState>>,
    /// The state that is currently being written.
    writing: Option<Box<PersistentState>>,
    /// Claim in the newest state.
    current_claim: Option<Claim>,
    /// Claim on disk.
    stored_claim: Option<Claim>,
}

impl StateWriter {
    /// Starts with the state that was read from disk.
    pub fn new(state: Option<&PersistentState>) -> Self {
        let claim = state.and_then(|state| state.claim);
        Self {
            pending: None,
            writing: None,
            current_claim: claim,
            stored_claim: claim,
        }
    }

    /// Replaces the state to be written.
    pub fn set(&mut self, state: Box<PersistentState>) {
        self.current_claim = state.claim;
        self.pending = Some(state);
    }

    /// Whether the newest state is on disk.
    fn is_written(&self) -> bool {
        !self.is_pending() && self.writing.is_none()
    }

    /// Whether the newest state is still waiting for its write to start.
    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Starts a write and returns the newest state. Returns `None` if that state is already on disk
    /// or another write is in progress.
    pub fn begin(&mut self) -> Option<&PersistentState> {
        if self.writing.is_some() {
            return None;
        }
        self.writing = self.pending.take();
        self.writing.as_deref()
    }

    /// Completes the write. The caller is responsible for reporting errors. After an error, the
    /// next write retries this state or a newer one.
    pub fn finish<E>(&mut self, result: &Result<(), E>) {
        let Some(state) = self.writing.take() else {
            return;
        };
        if result.is_ok() {
            self.stored_claim = state.claim;
        } else if self.pending.is_none() {
            self.pending = Some(state);
        }
    }

    /// Whether the current claim differs from the one on disk.
    pub fn has_claim_changed(&self) -> bool {
        self.current_claim != self.stored_claim
    }

    /// Whether a datagram may be sent. One that requires stored state must wait for the write, and
    /// is dropped if that fails, like any lost datagram.
    pub fn may_send(&self, requires_store: bool) -> bool {
        !requires_store || self.is_written()
    }

    /// Whether the current claim would survive a restart.
    pub fn is_claim_stored(&self) -> bool {
        self.current_claim.is_some() && !self.has_claim_changed()
    }
}
