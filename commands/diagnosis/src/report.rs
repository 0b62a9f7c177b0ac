//! `heddle report`: archives this node's state for a bug report, with secrets removed. `heddle
//! cluster report` adds the state of all other nodes, as their daemons report it.

mod redaction;
mod sysctls;

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use cni::files;
use local_node::client;
use node_api::config::{Config, REDACTED, Secret};
use node_api::escape;
use node_api::socket::events::Event;
use node_api::status::{ListedService, Status};
use overlay_daemon::inspect::applied_keys;
use serde::Serialize;
use tar::{Builder, Header};

use crate::cluster::{self, Node};
use crate::{doctor, gc, services};

/// File names and the commands whose output they contain.
const COMMANDS: [(&str, &str); 13] = [
    ("links", "ip -d -s link show"),
    ("addresses", "ip address show"),
    ("routes4", "ip route show table all"),
    ("routes6", "ip -6 route show table all"),
    ("rules", "ip rule show"),
    ("nexthops", "ip nexthop show"),
    ("neighbours", "ip neighbour show nud all"),
    ("fdb", "bridge fdb show"),
    ("nftables", "nft list ruleset"),
    ("iptables", "iptables-save"),
    ("conntrack", "conntrack -S"),
    ("kernel", "uname -a"),
    ("log", "journalctl -u heddle -n 2000 --no-pager"),
];

/// Files that are copied into the archive.
const FILES: [&str; 3] = ["/etc/os-release", "/proc/meminfo", "/proc/net/snmp"];

/// The mode of the archive and its files. Only the owner may read the node's details.
const OWNER_ONLY: u32 = 0o600;

#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {source}", .path.display())]
pub struct Error {
    path: PathBuf,
    source: io::Error,
}

/// The daemons' responses.
#[derive(Debug)]
pub struct Responses {
    pub status: Result<Status, client::Error>,
    pub events: Result<Vec<Event>, client::Error>,
    pub services: Result<Vec<ListedService>, services::Error>,
    /// The state of all nodes, if the archive should include it.
    pub nodes: Option<io::Result<Vec<Node>>>,
}

/// Writes `heddle-report-NODE-TIME.tar` to `directory` and returns its path. If something cannot be
/// read, its file in the archive contains the reason.
pub fn report(config: &Config, responses: Responses, directory: &Path) -> Result<PathBuf, Error> {
    let stamp = ArchiveStamp::now(config);
    let path = directory.join(format!("{}.tar", stamp.name));
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(OWNER_ONLY)
        .open(&path);
    let written = file.and_then(|mut file| write(config, responses, &mut file, stamp));
    match written {
        Ok(()) => Ok(path),
        Err(source) => Err(Error { path, source }),
    }
}

/// Writes the archive to the standard output.
pub fn stream(config: &Config, responses: Responses) -> io::Result<()> {
    write(
        config,
        responses,
        &mut io::stdout().lock(),
        ArchiveStamp::now(config),
    )
}

/// The node name and time that identify an archive.
struct ArchiveStamp {
    /// `heddle-report-NODE-TIME`: the name of the archive, and of the directory in it.
    name: String,
    /// The modification time of the files, in seconds since the epoch.
    seconds: u64,
}

impl ArchiveStamp {
    fn now(config: &Config) -> Self {
        // A clock before 1970 must not prevent a report.
        let seconds = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |time| time.as_secs());
        Self {
            name: format!("heddle-report-{}-{seconds}", config.node_name),
            seconds,
        }
    }
}

/// Collects the content of the archive, and writes it to `to`.
fn write(
    config: &Config,
    responses: Responses,
    to: &mut dyn Write,
    stamp: ArchiveStamp,
) -> io::Result<()> {
    // After a rotation, the daemon's state has gossip keys that the configuration lacks.
    let rotated = applied_keys(config);
    let configured_secrets = config.secrets().map(Secret::reveal);
    let rotated_secrets = rotated.iter().flatten().map(|key| key.reveal());
    let mut archive = Archive {
        builder: Builder::new(to),
        stamp,
        secrets: configured_secrets
            .chain(rotated_secrets)
            .filter(|secret| secret.len() >= Secret::RECOGNIZABLE_LENGTH)
            .map(str::to_owned)
            .collect(),
    };
    // A report is needed most when the daemon's state is damaged, so write it anyway. Leave out the
    // error itself, because it could quote a key from the damaged file.
    if rotated.is_err() {
        let warning = "the state of gossip cannot be read, so only the keys of the configuration were removed from these files";
        archive.add("redaction.txt", warning)?;
    }
    add_diagnosis(&mut archive, config, responses)?;
    add_configuration(&mut archive, config)?;
    add_host_state(&mut archive)?;
    archive.builder.into_inner()?.flush()
}

/// Adds the daemons' responses, and the results of `cluster check`, `doctor` and `gc --dry-run`.
fn add_diagnosis(archive: &mut Archive, config: &Config, responses: Responses) -> io::Result<()> {
    let Responses {
        status,
        events,
        services,
        nodes,
    } = responses;
    archive.add("status.json", &json_or_error(&status))?;
    if let Some(nodes) = nodes {
        archive.add("cluster.json", &json_or_error(&nodes))?;
        // If either request failed, its error is already in the files above.
        if let (Ok(status), Ok(nodes)) = (&status, &nodes) {
            let connectivity = cluster::check(status, config, nodes);
            archive.add("cluster-check.json", &escaped_json(&connectivity))?;
        }
    }
    archive.add("events.json", &json_or_error(&events))?;
    if !matches!(services, Err(services::Error::Disabled)) {
        archive.add("services.json", &json_or_error(&services))?;
    }
    archive.add(
        "doctor.json",
        &json_or_error(&doctor::examine(config, status)),
    )?;
    let dry_run = true;
    archive.add("leftovers.json", &json_or_error(&gc::gc(config, dry_run)))
}

/// Adds the settings, the conflist, and the names of the files beside the conflist.
fn add_configuration(archive: &mut Archive, config: &Config) -> io::Result<()> {
    let settings = toml::to_string(&redaction::config(config));
    archive.add("config.toml", &text_or_error(settings))?;
    let conflist = files::read(&config.conflist_path())
        .and_then(|bytes| Ok(redaction::conflist(serde_json::from_slice(&bytes)?)));
    archive.add("conflist.json", &json_or_error(&conflist))?;
    archive.add(
        "conf-dir.txt",
        &text_or_error(listing(&config.cni_conf_dir)),
    )
}

/// Adds the output of the [`COMMANDS`], the network sysctls, and the [`FILES`].
fn add_host_state(archive: &mut Archive) -> io::Result<()> {
    for (file, command) in COMMANDS {
        archive.add(&format!("{file}.txt"), &run_command(command))?;
    }
    archive.add("sysctls.txt", &sysctls::listing())?;
    for file in FILES {
        let name = file.rsplit('/').next().unwrap_or(file);
        archive.add(name, &text_or_error(files::read_text(file.as_ref())))?;
    }
    Ok(())
}

fn json_or_error(value: &Result<impl Serialize, impl Display>) -> String {
    match value {
        Ok(value) => escaped_json(value),
        Err(error) => error.to_string(),
    }
}

/// Formats indented JSON with control characters escaped, which doesn't change its meaning. Names
/// and messages from other nodes could otherwise control the reader's terminal.
fn escaped_json(value: &impl Serialize) -> String {
    let json = text_or_error(serde_json::to_string_pretty(value));
    let lines: Vec<_> = json.lines().map(escape).collect();
    lines.join("\n")
}

fn text_or_error(result: Result<String, impl Display>) -> String {
    result.unwrap_or_else(|error| error.to_string())
}

/// The sorted paths of the files in a directory, one on each line.
fn listing(directory: &Path) -> io::Result<String> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        paths.push(entry?.path().display().to_string());
    }
    paths.sort();
    Ok(paths.join("\n"))
}

/// Runs a space-separated command. Returns its stdout and stderr, or the reason why it could not be
/// run.
#[allow(clippy::disallowed_methods, reason = "no pod waits for a report")]
fn run_command(command: &str) -> String {
    let mut words = command.split(' ');
    let program = words.next().unwrap_or_default();
    match Command::new(program).args(words).output() {
        Ok(output) => {
            let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
            text += &String::from_utf8_lossy(&output.stderr);
            text
        }
        Err(error) => format!("cannot run {program}: {error}"),
    }
}

struct Archive<'a> {
    builder: Builder<&'a mut dyn Write>,
    stamp: ArchiveStamp,
    /// The gossip keys and passwords, which are redacted from every file in the archive.
    secrets: Vec<String>,
}

impl Archive<'_> {
    /// Adds a file to the archive. Secrets are redacted from every file, since any program's output
    /// could contain them.
    fn add(&mut self, file: &str, text: &str) -> io::Result<()> {
        let mut redacted = text.to_owned();
        for secret in &self.secrets {
            redacted = redacted.replace(secret, REDACTED);
        }
        let mut header = Header::new_gnu();
        header.set_size(redacted.len() as u64);
        header.set_mode(OWNER_ONLY);
        header.set_mtime(self.stamp.seconds);
        header.set_cksum();
        let path = format!("{}/{file}", self.stamp.name);
        self.builder
            .append_data(&mut header, path, redacted.as_bytes())
    }
}
