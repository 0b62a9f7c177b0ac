//! The fast path: eBPF programs that forward busy connections between pods past the bridge, netfilter and routing. `bpf/fast_path.c`
//! describes how. When the daemon ends, they have no effect any more, and all packets use the slow path.
//!
//! - `programs`, `maps`: loads the programs, and shares data with them
//! - `links`: a thread that attaches them
//! - `connections`: a thread that admits connections, unless `obstacles` finds something that must see their packets, and applies the
//!   `correction` to their conntrack entries

mod connections;
mod correction;
mod links;
mod maps;
mod obstacles;
mod programs;

use std::thread;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::{info, warn};

use self::connections::Connections;
use self::links::Links;
pub use self::maps::RecordedPaths;
use self::programs::Programs;
use crate::config::{Config, FastPath};
use crate::model::Problem;

/// The state of the fast path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct FastPathState {
    /// The number of pods that can use it.
    pub links: usize,
    /// The number of connections that use it.
    #[serde(default)]
    pub connections: usize,
    /// The number of packets that it has forwarded since the start of the daemon.
    #[serde(default)]
    pub packets: u64,
    /// What has kept busy connections on the slow path in the last minute, the latest first.
    #[serde(default)]
    pub obstacles: Vec<String>,
    /// Why it is not available.
    pub problem: Option<String>,
}

/// Starts the threads in the network namespace of the caller. The programs record paths in `paths`. The state is `None` if the
/// configuration disables the fast path. If the kernel does not allow it, it is disabled in `config`.
///
/// # Errors
/// If the sockets or the threads cannot be created.
pub fn start(
    config: &mut Config,
    paths: &RecordedPaths,
) -> Result<watch::Receiver<Option<FastPathState>>, Problem> {
    if config.fast_path == FastPath::Off {
        return Ok(watch::channel(None).1);
    }
    let (programs, reports) = match Programs::load(&config.cluster_cidrs, paths) {
        Ok(loaded) => loaded,
        Err(problem) => {
            match config.fast_path {
                FastPath::Auto => info!(problem = problem.cause, "the fast path is not available"),
                _ => warn!(problem = problem.cause, "the fast path is not available"),
            }
            config.fast_path = FastPath::Off;
            let state = FastPathState {
                problem: Some(problem.cause),
                ..FastPathState::default()
            };
            return Ok(watch::channel(Some(state)).1);
        }
    };
    let failed = |cause: &dyn std::fmt::Display| {
        Problem::new("fast path", format!("cannot start: {cause}"))
            .with_remedy("set \"fast_path\" to false")
    };
    let (states, state) = watch::channel(Some(FastPathState::default()));
    let publisher = Publisher(states);
    let links = Links::new(config, programs, publisher.clone()).map_err(|error| failed(&error))?;
    let connections = Connections::new(config, reports, paths.clone(), publisher)
        .map_err(|error| failed(&error))?;
    let named = |name: &str| thread::Builder::new().name(name.into());
    named("fast-path")
        .spawn(move || links.run())
        .map_err(|error| failed(&error))?;
    named("fast-path-conns")
        .spawn(move || connections.run())
        .map_err(|error| failed(&error))?;
    Ok(state)
}

/// Each thread updates its own fields of the state.
#[derive(Clone, Debug)]
struct Publisher(watch::Sender<Option<FastPathState>>);

impl Publisher {
    fn update(&self, change: impl FnOnce(&mut FastPathState)) {
        self.0.send_if_modified(|state| {
            let before = state.clone();
            change(state.get_or_insert_default());
            *state != before
        });
    }
}
