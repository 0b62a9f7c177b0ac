//! Detaches the stubs (see `bpf/fast_path.c`) that this or an earlier daemon attached with tcx.
//!
//! If the daemon is killed, these stubs stay on the uplink and the overlay devices, so that they
//! can hand the young connections over to conntrack. Without CAP_SYS_ADMIN, we cannot tell our
//! stubs from other eBPF programs, so the daemon records their program ids in `run_dir`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use netlink::Handle;
use node_api::Problem;
use node_api::config::Config;
use node_host::{is_pod_port, run_files};
use serde::{Deserialize, Serialize};

use super::young::{Heartbeats, Sweep, Sweeper};
use crate::core::state_files;
use crate::system::clocks::boot_id;
use crate::system::tcx;

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// Program ids restart at each boot, so a record from another boot is ignored.
    boot_id: Option<String>,
    /// The daemon's process id. Only 0.7.0 reads it, and it rejects a record without it.
    process: u32,
    programs: Vec<u32>,
}

/// Records the ids of this daemon's stubs. Call it before attaching them, so that a crash leaves no
/// unrecorded stub behind.
pub fn record(config: &Config, programs: Vec<u32>) -> Result<(), Problem> {
    let path = path(config);
    let record = Record {
        boot_id: boot_id(),
        process: std::process::id(),
        programs,
    };
    let bytes = serde_json::to_vec(&record).map_err(io::Error::from);
    bytes
        .and_then(|bytes| state_files::write_blocking(&path, &bytes))
        .map_err(|error| problem(&path, &error))
}

/// Detaches the recorded stubs from all links, and stops the pods' [`Heartbeats`]. Returns whether
/// any stub was attached. If a `sweeper` is given, it first tells the stubs to hand their remaining
/// young connections over to conntrack.
pub fn detach(config: &Config, sweeper: Option<&Sweeper>) -> Result<bool, Problem> {
    let Some(record) = read(config)? else {
        return Ok(false);
    };
    let mut route = Handle::new()?;
    let links = route.links()?;
    let bridge = links.iter().find(|link| link.name == config.bridge);
    let (ports, others): (Vec<_>, Vec<_>) = links
        .iter()
        .partition(|link| bridge.is_some_and(|bridge| is_pod_port(link, bridge.index)));
    if let Some(sweeper) = sweeper {
        // Send the command to every port, because we don't know which ones have the programs.
        for port in ports {
            sweeper.start(Sweep::All, port.index);
        }
    }
    let mut has_detached = false;
    for link in others {
        for &id in &record.programs {
            has_detached |= tcx::detach_ingress(link.index, id).map_err(|error| {
                Problem::new(
                    &link.name,
                    format!("cannot detach an eBPF program: {error}"),
                )
            })?;
        }
    }
    if let Some(bridge) = bridge {
        Heartbeats::new()?.retain(bridge.index, &[])?;
    }
    Ok(has_detached)
}

/// Reads the record of the stubs. Returns `None` if it is missing or from an earlier boot.
fn read(config: &Config) -> Result<Option<Record>, Problem> {
    let path = path(config);
    let record: Record = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes
            .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
            .map_err(|error| problem(&path, &error))?,
    };
    Ok((record.boot_id == boot_id()).then_some(record))
}

fn path(config: &Config) -> PathBuf {
    config.run_dir.join(run_files::STUBS)
}

fn problem(path: &Path, error: &io::Error) -> Problem {
    Problem::new("fast path", format!("{}: {error}", path.display()))
}
