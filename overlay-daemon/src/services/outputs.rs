//! What the thread of the Services shares with the other tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::sync::{Mutex, MutexGuard};
use itertools::Itertools;
use jiff::Timestamp;
use nix::errno::Errno;
use node_api::status::Warning;
use node_api::{Problem, Severity};
use services::{Compiler, HealthCheck};

use super::ABOUT;

/// The number of ports that a warning lists.
const LISTED_PORTS: usize = 5;

/// Whether the table is in force.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Progress {
    pub is_enabled: bool,
    /// Whether this daemon has written or verified the table.
    pub is_written: bool,
    pub write_problem: Option<Problem>,
    pub watch_problem: Option<Problem>,
}

/// What the health ports answer besides the [`Progress`].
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
            (
                format!(
                    "another process, such as kube-proxy, answers health checks at TCP port {ports}"
                ),
                format!("stop it; `ss -ltnp sport = {first}` shows its name"),
            )
        } else {
            (
                format!(
                    "cannot open TCP port {ports} for health checks: {}",
                    error.desc()
                ),
                "check the limits and the capabilities of the daemon; it tries again".into(),
            )
        };
        Some(Warning::new(ABOUT, Severity::Warning, text, remedy))
    }
}

/// The compiler. While it is locked, no change reaches the kernel.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedCompiler(Arc<Mutex<Compiler>>);

impl SharedCompiler {
    pub fn lock(&self) -> MutexGuard<'_, Compiler> {
        self.0.lock()
    }
}
