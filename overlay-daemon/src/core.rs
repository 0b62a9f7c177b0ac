//! What every feature builds on: its entry point, the shared state, conditions, events, metrics,
//! ports and state files. `docs/develop/add-a-feature.md` shows their use.

pub mod cache;
mod cleanup;
pub mod conditions;
mod context;
pub mod events;
pub mod health;
mod metrics;
pub mod ports;
mod producer;
mod settings;
mod state;
pub mod state_files;
pub mod sysctls;

use std::any::Any;

pub use async_util::publish;
use axum::Router;
use netlink::nft::Table;
pub use node_api::Fatal as Error;
use node_api::Problem;
use node_api::config::Config;
use node_api::status::Status;

pub use self::cleanup::Cleanup;
use self::conditions::Conditions;
pub use self::context::Context;
use self::events::EventDetails;
pub use self::metrics::Metrics;
pub(crate) use self::producer::produces;
pub use self::producer::{Produced, SharedLayer};
pub use self::settings::settings_table;
pub use self::state::{Exit, ExitGuard, State};

/// A feature of the daemon. It keeps its data in the [`State`], and declares that data with
/// [`produces`].
#[allow(unused_variables, reason = "the default methods do nothing")]
pub trait Feature: Any + Sync + std::fmt::Debug {
    /// Starts the tasks and threads, if the configuration enables the feature.
    ///
    /// # Errors
    /// If the feature cannot start, and the daemon must not run without it.
    fn start(&self, context: &mut Context) -> Result<(), Error>;

    /// Adds problems and warnings. The daemon calls this after each change of a
    /// [tracked](Context::track) output, so its cost must not depend on the size of the cluster.
    fn conditions(&self, state: &State, conditions: &mut Conditions) {}

    /// Fills the feature's fields of the status document. The fields of earlier features are
    /// already filled.
    fn status(&self, state: &State, status: &mut Status) {}

    /// The events between two status documents, causes before their effects.
    fn events(&self, old: &Status, new: &Status) -> Vec<EventDetails> {
        Vec::new()
    }

    /// Adds the current values of the feature's metrics.
    fn metrics(&self, state: &State, status: &Status, metrics: &mut Metrics) {}

    /// The feature's HTTP routes on the Unix socket, which only root can use.
    fn routes(&self) -> Router<State> {
        Router::new()
    }

    /// The feature's nftables tables whose rules treat all packets of a connection alike. The fast
    /// path skips these tables, and evaluates all others.
    fn tables(&self) -> &'static [Table] {
        &[]
    }

    /// Checks that `heddle cleanup` is safe to run, without changing anything.
    ///
    /// # Errors
    /// If cleanup must not remove anything.
    fn check_cleanup(&self, config: &Config) -> Result<(), Problem> {
        Ok(())
    }

    /// Removes whatever the feature created outside `state_dir` and `run_dir`, under this or an
    /// earlier configuration.
    fn cleanup(&self, config: &Config, cleanup: &mut Cleanup) {}
}
