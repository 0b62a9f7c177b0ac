//! Finds the name servers given with `podman run --dns` or in containers.conf. If a network driver returns a name server,
//! podman omits these from the container's resolv.conf. netavark does not pass them
//! to the driver either.
//!
//! We can't run `podman inspect`: it would block on a lock that the calling podman process holds.
//! Instead, we read the container's configuration from that process's database file.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;

use super::{settings, sqlite};
use crate::files::{self, Limit};
use crate::{Code, Error, Result};

/// The `CNI_ARGS` key that carries the `--dns` servers, as a comma-separated list.
pub const CHOSEN_SERVERS: &str = "HEDDLE_CHOSEN_SERVERS";
const DATABASE: &str = "db.sql";
/// The database of hosts that were set up before podman 4.8.
const BOLT_DATABASE: &str = "bolt_state.db";
/// How a container's configuration begins.
const CONFIG_START: &str = r#"{"spec":"#;
/// How long we wait for the database's lock. podman itself gives up after the same time (its
/// `_busy_timeout`), so a start that podman could still complete doesn't fail here.
const LOCK_TIMEOUT: Duration = Duration::from_secs(100);

/// The part of podman's `ContainerConfig` that matters here.
#[derive(Deserialize)]
struct ContainerConfig {
    id: String,
    #[serde(default, rename = "dnsServer")]
    servers: Vec<IpAddr>,
}

/// Returns a container's `--dns` servers, followed by those in containers.conf.
///
/// # Errors
/// Code 7 if podman's command line has `--dns`, but podman's database cannot be read. Code 11 if
/// the database stays locked.
pub fn find(container_id: &str) -> Result<Vec<IpAddr>> {
    let mut servers = of_container(container_id)?;
    for server in settings::name_servers() {
        // A loopback address here is the host's, and not the container's. The mapped form says so.
        let server = match server {
            IpAddr::V4(address) if address.is_loopback() => address.to_ipv6_mapped().into(),
            other if other.is_loopback() => continue,
            other => other,
        };
        if !servers.contains(&server) {
            servers.push(server);
        }
    }
    Ok(servers)
}

fn of_container(container_id: &str) -> Result<Vec<IpAddr>> {
    let Some(podman) = podman_process() else {
        return Ok(Vec::new());
    };
    match read_config(&podman, container_id) {
        Ok(Some(config)) => return Ok(config.servers),
        // Don't fall back to the command line. That of `podman start` has no `--dns`, so the
        // container's queries would go to servers that the user has not chosen.
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            let seconds = LOCK_TIMEOUT.as_secs();
            return Err(Error::new(
                Code::TryAgainLater,
                format!(
                    "podman's database has been locked for {seconds} seconds: find the process that locks {DATABASE} with `lslocks`, and start the container again when it has ended"
                ),
            ));
        }
        Ok(None) | Err(_) => {}
    }
    let command_line = fs::read(podman.join("cmdline")).unwrap_or_default();
    let command_line = String::from_utf8_lossy(&command_line).replace('=', "\0");
    let root = command_line
        .split('\0')
        .skip_while(|it| *it != "--root")
        .nth(1);
    let bolt = settings::static_directory(root).join(BOLT_DATABASE);
    if let Ok(bytes) = files::read_up_to(&bolt, Limit::Large)
        && let Some(config) = find_in_bolt(&bytes, container_id)
    {
        return Ok(config.servers);
    }
    // The command that runs in the container may have a `--dns` option of its own, so ignore the
    // option unless its value is an IP address.
    let mut values = command_line.split("\0--dns\0").skip(1);
    if values.any(|rest| {
        rest.split(['\0', ','])
            .next()
            .is_some_and(|it| it.parse::<IpAddr>().is_ok())
    }) {
        return Err(Error::invalid_config(
            "--dns cannot be applied, because podman's database was not found: remove the option, or move podman to SQLite",
        ));
    }
    Ok(Vec::new())
}

/// BoltDB stores each value in one piece, and a container's servers never change. So any copy of the
/// configuration in the file will do.
fn find_in_bolt(bytes: &[u8], id: &str) -> Option<ContainerConfig> {
    let text = String::from_utf8_lossy(bytes);
    let parse = |(start, _)| {
        let mut parser = serde_json::Deserializer::from_str(&text[start..]);
        ContainerConfig::deserialize(&mut parser).ok()
    };
    text.match_indices(CONFIG_START)
        .filter_map(parse)
        .find(|it| it.id == id)
}

/// The `/proc` directory of our grandparent, the podman process that started netavark.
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
    // Several tables have a row that begins with the container's id and ends with a JSON object.
    // Use the row whose JSON parses as this container's configuration.
    let parse = |row: &Vec<u8>| {
        let start = row.iter().position(|byte| *byte == b'{')?;
        let config: ContainerConfig = serde_json::from_slice(&row[start..]).ok()?;
        (config.id == id).then_some(config)
    };
    let rows = sqlite::rows_starting_with(&database, id.as_bytes(), LOCK_TIMEOUT)?;
    Ok(rows.iter().find_map(parse))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_is_found_among_other_bytes() {
        let file =
            br#"{"spec":{"cut {"spec":{},"id":"a"}x{"spec":{},"id":"b","dnsServer":["192.0.2.1"]}"#;
        let file = [b"\xff\0", &file[..], b"\xfe"].concat();
        assert_eq!(
            find_in_bolt(&file, "b").unwrap().servers,
            [IpAddr::from([192, 0, 2, 1])]
        );
        assert!(find_in_bolt(&file, "a").unwrap().servers.is_empty());
        assert!(find_in_bolt(&file, "c").is_none());
    }
}
