//! Finds the name servers given with `podman run --dns`. podman leaves them out of the container's
//! resolv.conf if a driver returns a name server, and netavark does not pass them to drivers.
//!
//! `podman inspect` would wait for the lock that the calling podman holds, so the container's
//! configuration is read from the database that podman has open.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::sqlite;
use crate::{Error, Result};

/// The `CNI_ARGS` key whose value is the `--dns` servers, separated by commas.
pub const CHOSEN_SERVERS: &str = "HEDDLE_CHOSEN_SERVERS";
const DATABASE: &str = "db.sql";

/// The part of podman's `ContainerConfig` that matters here.
#[derive(Deserialize)]
struct ContainerConfig {
    id: String,
    #[serde(default, rename = "dnsServer")]
    servers: Vec<IpAddr>,
}

/// The servers that the user has chosen for a container.
///
/// # Errors
/// Code 7 if podman's command line has `--dns`, but its database cannot be read.
pub fn find(container_id: &str) -> Result<Vec<IpAddr>> {
    let Some(podman) = podman_process() else {
        return Ok(Vec::new());
    };
    if let Ok(Some(config)) = read_config(&podman, container_id) {
        return Ok(config.servers);
    }
    let command_line = fs::read(podman.join("cmdline")).unwrap_or_default();
    // The container's own command may also have a `--dns` option, so only count one whose value is
    // an IP address.
    let command_line = String::from_utf8_lossy(&command_line).replace("--dns=", "--dns\0");
    let mut values = command_line.split("\0--dns\0").skip(1);
    if values.any(|rest| {
        rest.split(['\0', ','])
            .next()
            .is_some_and(|it| it.parse::<IpAddr>().is_ok())
    }) {
        return Err(Error::invalid_config(
            "--dns cannot be applied, because podman does not store its containers in SQLite: remove the option, or move podman to SQLite",
        ));
    }
    Ok(Vec::new())
}

/// The directory in `/proc` of the process that has run netavark.
fn podman_process() -> Option<PathBuf> {
    let status = fs::read_to_string(format!("/proc/{}/status", parent_id())).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    Some(Path::new("/proc").join(parent.trim()))
}

fn read_config(podman: &Path, id: &str) -> io::Result<Option<ContainerConfig>> {
    let is_database = |link: &PathBuf| fs::read_link(link).is_ok_and(|to| to.ends_with(DATABASE));
    let descriptors = fs::read_dir(podman.join("fd"))?.flatten();
    let Some(database) = descriptors.map(|entry| entry.path()).find(is_database) else {
        return Ok(None);
    };
    // Several tables have a row that begins with the id and ends with a JSON object, so take the
    // one that parses as this container's configuration.
    let parse = |row: &Vec<u8>| {
        let start = row.iter().position(|byte| *byte == b'{')?;
        let config: ContainerConfig = serde_json::from_slice(&row[start..]).ok()?;
        (config.id == id).then_some(config)
    };
    let rows = sqlite::rows_starting_with(&database, id.as_bytes())?;
    Ok(rows.iter().find_map(parse))
}
