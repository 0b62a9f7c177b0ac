//! Removes what a daemon of release 0.7.0 leaves behind if it is killed: programs that stay attached
//! with tcx, and managed neighbour entries on the bridge.
//!
//! Without CAP_SYS_ADMIN, these programs cannot be told from others. So that release has recorded
//! their ids in a file.

use std::path::Path;
use std::{fs, io};

use netlink::{Handle, ManagedNeighbour};
use node_api::Problem;
use node_api::config::Config;
use node_api::names::PROTOCOL;
use node_host::run_files;
use serde::Deserialize;

use crate::system::clocks::boot_id;
use crate::system::tcx::{self, TcxHook};

#[derive(Debug, Deserialize)]
struct Record {
    /// Program ids restart at each boot.
    boot_id: Option<String>,
    programs: Vec<u32>,
}

/// Returns whether any program was still attached.
pub fn remove(config: &Config) -> Result<bool, Problem> {
    let path = config.run_dir.join(run_files::STUBS);
    let problem = |error: io::Error| Problem::new(path.display(), error);
    let record = match read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        record => record.map_err(problem)?,
    };
    let programs = if record.boot_id == boot_id() {
        record.programs
    } else {
        Vec::new()
    };
    let mut route = Handle::new()?;
    let mut has_detached = false;
    for link in route.links()? {
        for &id in &programs {
            has_detached |= tcx::detach(link.index, TcxHook::Ingress, id).map_err(|error| {
                Problem::new(
                    &link.name,
                    format!("cannot detach an eBPF program: {error}"),
                )
            })?;
        }
        if link.name == config.bridge {
            let mut entries = route.managed_neighbours(link.index)?;
            entries.retain(|entry| entry.protocol == PROTOCOL);
            let releases = entries.iter().map(ManagedNeighbour::release).collect();
            route.execute_ignoring(releases, netlink::Error::is_not_found)?;
        }
    }
    fs::remove_file(&path).map_err(problem)?;
    Ok(has_detached)
}

fn read(path: &Path) -> io::Result<Record> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}
