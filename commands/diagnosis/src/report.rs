//! `heddle report`: one archive with the state of this node for a bug report, without secrets. `heddle cluster report` adds the state of all
//! other nodes, as their daemons report it.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use cni::files;
use node_api::config::{Config, REDACTED};
use node_api::escape;
use node_api::socket::events::Event;
use node_api::status::{ListedService, Status};
use overlay_daemon::inspect::keys_in_force;
use serde::Serialize;
use tar::{Builder, Header};

use crate::cluster::{self, Node};
use crate::{client, doctor, gc, services};

/// File names and the commands whose output they contain.
const COMMANDS: [(&str, &str); 14] = [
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
    ("sysctls", "sysctl -a -r ^net"),
    ("kernel", "uname -a"),
    ("log", "journalctl -u heddle -n 2000 --no-pager"),
];

/// Files that are copied.
const FILES: [&str; 3] = ["/etc/os-release", "/proc/meminfo", "/proc/net/snmp"];

/// Why the archive cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {source}", .path.display())]
pub struct Error {
    path: PathBuf,
    source: io::Error,
}

/// What the daemons respond.
#[derive(Debug)]
pub struct Responses {
    /// The status of this node.
    pub status: Result<Status, client::Error>,
    /// The events of this node.
    pub events: Result<Vec<Event>, client::Error>,
    /// The Services that it implements.
    pub services: Result<Vec<ListedService>, services::Error>,
    /// All nodes, if the archive is to contain them.
    pub nodes: Option<io::Result<Vec<Node>>>,
}

/// Writes `heddle-report-NODE-TIME.tar` to `directory` and returns its path. If something cannot be read, its file in the
/// archive contains the reason.
///
/// # Errors
/// If the archive cannot be written.
pub fn report(config: &Config, responses: Responses, directory: &Path) -> Result<PathBuf, Error> {
    let (name, seconds) = name(config);
    let path = directory.join(format!("{name}.tar"));
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path);
    match file.and_then(|mut file| write(config, responses, &mut file, (name, seconds))) {
        Ok(()) => Ok(path),
        Err(source) => Err(Error { path, source }),
    }
}

/// Writes the archive to the standard output.
///
/// # Errors
/// If that is closed.
pub fn stream(config: &Config, responses: Responses) -> io::Result<()> {
    write(config, responses, &mut io::stdout().lock(), name(config))
}

/// The directory in the archive, and the time of its files.
fn name(config: &Config) -> (String, u64) {
    let seconds = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| time.as_secs());
    (
        format!("heddle-report-{}-{seconds}", config.node_name),
        seconds,
    )
}

fn write(
    config: &Config,
    responses: Responses,
    to: &mut dyn Write,
    (name, seconds): (String, u64),
) -> io::Result<()> {
    let rotated = keys_in_force(config).unwrap_or_default();
    let secrets = config.keys.iter().map(|key| key.reveal());
    let secrets = secrets.chain(rotated.iter().map(|key| key.reveal()));
    let mut archive = Archive {
        builder: Builder::new(to),
        name,
        seconds,
        secrets: secrets.map(str::to_owned).collect(),
    };
    let Responses {
        status,
        events,
        services,
        nodes,
    } = responses;
    archive.add("status.json", &json(&status))?;
    if let Some(nodes) = nodes {
        archive.add("cluster.json", &json(&nodes))?;
        if let (Ok(status), Ok(nodes)) = (&status, &nodes) {
            let connectivity = cluster::check(status, config, nodes);
            archive.add("cluster-check.json", &pretty(&connectivity))?;
        }
    }
    archive.add("events.json", &json(&events))?;
    if !matches!(services, Err(services::Error::Disabled)) {
        archive.add("services.json", &json(&services))?;
    }
    archive.add("doctor.json", &json(&doctor::examine(config, status)))?;
    archive.add("leftovers.json", &json(&gc::gc(config, true)))?;
    archive.add("config.toml", &text(toml::to_string(config)))?;
    let conflist = files::read_text(&config.conflist_path());
    archive.add("conflist.json", &text(conflist))?;
    archive.add("conf-dir.txt", &listing(&config.cni_conf_dir))?;
    for (file, command) in COMMANDS {
        archive.add(&format!("{file}.txt"), &output(command))?;
    }
    for file in FILES {
        let name = file.rsplit('/').next().unwrap_or(file);
        archive.add(name, &text(files::read_text(file.as_ref())))?;
    }
    archive.builder.into_inner()?.flush()
}

fn json(value: &Result<impl Serialize, impl Display>) -> String {
    match value {
        Ok(value) => pretty(value),
        Err(error) => error.to_string(),
    }
}

/// Names and messages of other nodes could control a terminal. Escaped JSON has the same meaning.
fn pretty(value: &impl Serialize) -> String {
    let json = text(serde_json::to_string_pretty(value));
    let lines: Vec<_> = json.lines().map(escape).collect();
    lines.join("\n")
}

fn text(result: Result<String, impl Display>) -> String {
    result.unwrap_or_else(|error| error.to_string())
}

fn listing(directory: &Path) -> String {
    let entries = std::fs::read_dir(directory).into_iter().flatten();
    let mut names: Vec<String> = entries
        .filter_map(|entry| Some(entry.ok()?.path().display().to_string()))
        .collect();
    names.sort();
    names.join("\n")
}

#[allow(clippy::disallowed_methods, reason = "no pod waits for a report")]
fn output(command: &str) -> String {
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
    /// The directory in the archive.
    name: String,
    /// The modification time of the files.
    seconds: u64,
    secrets: Vec<String>,
}

impl Archive<'_> {
    /// Adds a file, and removes the secrets of the configuration from its text, whichever program wrote them there.
    fn add(&mut self, file: &str, text: &str) -> io::Result<()> {
        let redacted = self.secrets.iter().fold(text.to_owned(), |text, secret| {
            text.replace(secret, REDACTED)
        });
        let mut header = Header::new_gnu();
        header.set_size(redacted.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(self.seconds);
        header.set_cksum();
        let path = format!("{}/{file}", self.name);
        self.builder
            .append_data(&mut header, path, redacted.as_bytes())
    }
}
