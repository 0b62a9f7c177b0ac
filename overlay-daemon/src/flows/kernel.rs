//! The connections and refused packets that the kernel reports.
//!
//! ```text
//! inet heddle         guards ───────── limit ──┐
//! inet heddle_policy  refusals ─────── limit ──┼─▶ nflog ─▶ reader thread ─▶ collector ─▶ sink
//! inet heddle_flows   first packets (`table`) ─┘
//! ```
//!
//! The decision record "Flows from nflog" gives the reasons.

mod collector;
mod reader;
mod table;

use ::flows::Sighting;
use node_api::status::Warning;
use node_api::{Problem, Severity};
pub(super) use node_host::tables::FLOWS_TABLE;

use self::reader::LogReader;
use super::ABOUT;
use crate::core::conditions::Conditions;
use crate::core::produces;
use crate::core::{Cleanup, Context, State};
use crate::nft::delete_table;

produces!(super::Flows: LogHealth);

/// What the kernel has reported since the previous batch.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// Sorted by time, except that answers (SYN-ACKs) come last.
    pub sightings: Vec<Sighting>,
    /// Refused packets that were not logged because of a rate limit.
    pub suppressed: u64,
    /// Packets that the kernel could not deliver.
    pub lost: u64,
}

/// Whether the kernel's packet logging works.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LogHealth {
    /// What is wrong, if anything.
    pub problem: Option<String>,
    remedy: String,
}

/// Starts the thread that reads the kernel's log. That thread calls `sink` at most a hundred times
/// per second; `sink` must not block.
///
/// # Errors
/// If a socket or the thread cannot be created.
pub(super) fn start(
    context: &mut Context,
    sink: impl FnMut(Batch) + Send + 'static,
) -> Result<(), Problem> {
    context.track::<LogHealth>();
    let reader = LogReader::new(&context.config, &context.state)?;
    base::spawn_thread("nflog", move || reader.run(sink))
        .map(drop)
        .map_err(|error| Problem::new("flows", format!("cannot start: {error}")))
}

pub(super) fn conditions(state: &State, conditions: &mut Conditions) {
    let health = state.watch::<LogHealth>();
    let health = health.borrow();
    if let Some(text) = &health.problem {
        conditions.warn([Warning::new(ABOUT, Severity::Warning, text, &health.remedy)]);
    }
}

pub(super) fn cleanup(cleanup: &mut Cleanup) {
    let table = format!("nftables table inet {}", FLOWS_TABLE.name);
    cleanup.record(table, delete_table(FLOWS_TABLE));
}
