//! The guard `missing_rules`: stops the pods' traffic while the tables that restrict it are missing,
//! as after `nft flush ruleset`.
//!
//! Every restriction is a rule that drops packets, so a missing table would allow everything. The
//! *gate* reverses that. Its `tc` filters, which a flush does not touch, *tag* each frame that enters
//! the bridge, and drop each that leaves it with the tag. A small nftables table removes the tag
//! before any other rule sees it, and the gate is *open* while that table exists. The daemon writes
//! it last, once all restricting tables are complete.
//!
//! On hosts, the gate stays while the daemon is stopped. On Kubernetes, it exists only while a
//! policy or an egress address selects a local pod, and the daemon removes it when it stops, because
//! `helm rollback` could not.
//!
//! - `keeper`: decides when the gate exists and when it is open
//! - `filters`, `hooks`, `program`: the filters and their eBPF programs; `table`: the nftables tables

mod error;
mod filters;
mod hooks;
mod keeper;
mod program;
mod table;

use netlink::Handle;
use netlink::nft::Table;
use node_api::config::Config;
use node_api::status::{About, Status, Warning};
use node_api::{Problem, Severity};
use tracing::warn;

pub use self::error::Error as GateError;
use self::keeper::{Keeper, Limitations};
pub use self::program::GateDrops;
use crate::core::conditions::Conditions;
use crate::core::events::{self, EventDetails};
use crate::core::{Cleanup, Context, Error, Feature, State, produces};
use crate::nft::KernelTable;

const ABOUT: About = About::new("gate");
const SUBJECT: &str = "guard missing_rules";

produces!(GateFeature: Limitations, GateDrops);

#[derive(Debug)]
pub struct GateFeature;

impl Feature for GateFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        if !config.may_guard_missing_rules() {
            // A daemon that was killed leaves the guard behind, and this one may lack CAP_BPF.
            if let Err(error) = remove(&config) {
                warn!(%error, "cannot remove the {SUBJECT}, so a flush of nftables would cut off the pods: grant CAP_BPF once, or reboot");
            }
            return Ok(());
        }
        context.track::<Limitations>();
        let keeper = Keeper::new(&config, &context.state).map_err(Problem::from)?;
        Ok(context.spawn_thread("gate", keeper.run())?)
    }

    fn tables(&self) -> &'static [Table] {
        &[table::TABLE, table::LATE_TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        let remedy = "make the firewall flush only its own tables instead of the whole ruleset";
        let limitations = state.watch::<Limitations>();
        conditions.warn(limitations.borrow().0.iter().map(|cause| {
            let text = format!(
                "the {SUBJECT} cannot stop all packets while nftables is flushed, because {cause}"
            );
            Warning::new(ABOUT, Severity::Warning, text, remedy)
        }));
    }

    fn events(&self, old: &Status, new: &Status) -> Vec<EventDetails> {
        events::of_warnings(old, new, &ABOUT, SUBJECT)
    }

    fn cleanup(&self, config: &Config, cleanup: &mut Cleanup) {
        let removed = remove_gate(config).map_err(|error| Problem::new(SUBJECT, error));
        cleanup.record(format!("the {SUBJECT}"), removed);
    }
}

/// Removes the filters and the tables of the guard `missing_rules`, even if there are pods. A running
/// daemon adds them again. Returns whether anything existed.
///
/// # Errors
/// If the kernel refuses a request.
pub fn remove_gate(config: &Config) -> Result<bool, GateError> {
    let has_existed = remove(config)?;
    filters::remove_qdisc(&mut Handle::new()?, &config.bridge)?;
    Ok(has_existed)
}

fn remove(config: &Config) -> Result<bool, GateError> {
    let mut has_existed = filters::remove(&mut Handle::new()?, &config.bridge)?;
    for table in [table::TABLE, table::LATE_TABLE] {
        has_existed |= table::delete(&mut KernelTable::unmonitored(table)?)?;
    }
    Ok(has_existed)
}

/// Whether the guard `missing_rules` drops the pods' packets.
///
/// # Errors
/// If the kernel refuses a request.
pub fn is_gate_closed(config: &Config) -> netlink::Result<bool> {
    Ok(filters::exist(&mut Handle::new()?, &config.bridge)? && !table::is_open()?)
}
