//! Collects the outputs for the current input, and rate-limits the non-urgent ones.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::interface::{Output, PersistentState, Time};
use crate::wire::{Message, Summary};

/// Changes to records and outages within this window are batched into one write.
const STORE_DELAY: Duration = Duration::from_secs(10);
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Outbox {
    outputs: Vec<Output>,
    /// Messages from this node to itself: it may be an elector for its own claim.
    to_self: VecDeque<Message>,
    has_change: bool,
    store_due: Option<Duration>,
    next_notice: Duration,
}

impl Outbox {
    /// See [`Output::Send`].
    pub fn send(&mut self, to: SocketAddr, receiver: IpAddr, message: &Message, summary: Summary) {
        match message.encode_with(summary) {
            Ok(bytes) => self.outputs.push(Output::Send {
                to,
                receiver,
                bytes,
                requires_store: message.requires_store(),
            }),
            Err(error) => tracing::debug!(%to, %error, "cannot encode a message"),
        }
    }

    pub fn send_to_self(&mut self, message: Message) {
        self.to_self.push_back(message);
    }

    pub fn take_message_to_self(&mut self) -> Option<Message> {
        self.to_self.pop_front()
    }

    /// Rate-limits notices to removed nodes and duplicates. Returns whether one may be sent and, if
    /// so, counts it as sent. Dropping a notice is harmless: the node's next datagram triggers
    /// another.
    pub fn admit_notice(&mut self, now: Time) -> bool {
        let is_due = self.next_notice <= now.monotonic;
        if is_due {
            self.next_notice = now.monotonic + NOTICE_INTERVAL;
        }
        is_due
    }

    /// Queues a write, which replaces any scheduled write.
    pub fn store(&mut self, state: PersistentState) {
        self.store_due = None;
        self.outputs.push(Output::Store(Box::new(state)));
    }

    /// Schedules a write within [`STORE_DELAY`]. For changes that are safe to lose in a crash.
    pub fn schedule_store(&mut self, now: Time) {
        self.store_due.get_or_insert(now.monotonic + STORE_DELAY);
    }

    pub fn store_due(&self) -> Option<Duration> {
        self.store_due
    }

    /// Makes the current input end with [`Output::Changed`].
    pub fn note_change(&mut self) {
        self.has_change = true;
    }

    pub fn has_change(&self) -> bool {
        self.has_change
    }

    /// Ends the current input.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        if self.has_change {
            self.has_change = false;
            self.outputs.push(Output::Changed);
        }
        std::mem::take(&mut self.outputs)
    }
}
