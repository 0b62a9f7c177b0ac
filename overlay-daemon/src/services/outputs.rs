//! State that the Services thread shares with other tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use itertools::Itertools;
use jiff::Timestamp;
use nix::errno::Errno;
use node_api::status::Warning;
use node_api::{Problem, Severity};
use parking_lot::Mutex;
use services::{Compiler, HealthCheck};

use super::ABOUT;
use crate::core::State;

/// The maximum number of ports listed in a warning.
const LISTED_PORTS: usize = 5;

/// Whether the table is applied.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct TableProgress {
    pub is_enabled: bool,
    /// Whether this daemon has written or verified the table.
    pub is_written: bool,
    /// Why the last write failed.
    pub write_problem: Option<Problem>,
    /// Why updates from the API server are not arriving.
    pub watch_problem: Option<Problem>,
}

/// Returns when this daemon has written or verified the table.
pub(super) async fn wait_until_written(state: &State) {
    let mut progress = state.watch::<TableProgress>();
    // `state` keeps the sender alive, so the wait cannot fail.
    drop(progress.wait_for(|progress| progress.is_written).await);
}

/// The data that the health ports report, in addition to [`TableProgress`].
#[derive(Clone, Debug, Default)]
pub(super) struct HealthAnswers {
    pub last_update: Timestamp,
    /// Whether load balancers should stop using this node, because it is being deleted.
    pub is_node_leaving: bool,
    pub checks: BTreeMap<u16, HealthCheck>,
}

/// The health ports that cannot be opened.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct BlockedPorts(pub BTreeMap<u16, Errno>);

impl BlockedPorts {
    /// A warning that covers the lowest blocked port and any others with the same error.
    pub fn warning(&self) -> Option<Warning> {
        let (first, error) = self.0.first_key_value()?;
        let ports = self
            .0
            .iter()
            .filter(|(_, other)| *other == error)
            .map(|(port, _)| port)
            .take(LISTED_PORTS)
            .join(", ");
        let (text, remedy) = if *error == Errno::EADDRINUSE {
            let text = format!(
                "another process, such as kube-proxy, answers health checks at TCP port {ports}"
            );
            let remedy = format!("stop it; `ss -ltnp sport = {first}` shows its name");
            (text, remedy)
        } else {
            let cause = error.desc();
            let text = format!("cannot open TCP port {ports} for health checks: {cause}");
            let remedy = "check the limits and the capabilities of the daemon; it tries again";
            (text, remedy.into())
        };
        Some(Warning::new(ABOUT, Severity::Warning, text, remedy))
    }
}

/// The compiler. While it is locked, no change reaches the kernel.
pub(super) type SharedCompiler = Arc<Mutex<Compiler>>;
