//! Lists what programs and a running node offer.
use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use lab::overlay::Member;
use lab::probe::http_request;
use lab::{Node, Result, find};
use serde_json::Value;

use super::fields;
use crate::compatibility::configurations::{self, MINIMAL};
use crate::compatibility::testbed::{HTTP, json_of, read_text};
use lab::releases::Programs;

pub type Lines = BTreeSet<String>;

/// Those for POST answer a GET with 405.
const ROUTES: [&str; 32] = [
    "/",
    "/cluster/answers",
    "/cluster/flows",
    "/cluster/map",
    "/create-token/1/1",
    "/electors",
    "/electors/set",
    "/events",
    "/flows",
    "/forget/n9",
    "/gossip-key/rotation",
    "/healthz",
    "/leave",
    "/metrics",
    "/names",
    "/networks",
    "/networks/refusal/192.0.2.1/192.0.2.2",
    "/pods",
    "/pods/names",
    "/policy",
    "/policy/lookups/web",
    "/policy/objects",
    "/policy/pods",
    "/policy/surroundings",
    "/readyz",
    "/resign",
    "/revoke-token/00000000",
    "/rotate-key",
    "/services",
    "/services/at/192.0.2.1",
    "/status",
    "/tokens",
];
/// Commands whose exit code is compared.
const COMMANDS: [&str; 20] = [
    "status",
    "peers",
    "events",
    "bgp",
    "electors",
    "flows",
    "names",
    "networks",
    "services",
    "token list",
    "gc --dry-run",
    "config check",
    "completion bash",
    "trace nobody node",
    "forget n9",
    "cleanup",
    "daemon",
    "--run-dir /run/none status",
    "--config /run/none config check",
    "status --unknown",
];
/// Commands whose JSON has no schema.
const WITHOUT_SCHEMA: [&str; 2] = ["policy", "version"];
/// The commands that `heddle --help` omits.
const UNLISTED: [&str; 5] = ["block-unencrypted", "controller", "daemon", "docker", "man"];

/// Commands, flags, plugins, keys with their defaults, JSON fields and Helm values. `read` returns
/// a file of the version's source tree.
pub fn of_programs(programs: &Programs, read: impl Fn(&str) -> Option<String>) -> Result<Lines> {
    let node = Node::new("n1")?;
    let mut lines = Lines::new();
    add_command(&node, programs, &[], &mut lines)?;
    for name in UNLISTED {
        add_command(&node, programs, &[name], &mut lines)?;
    }
    let plugins = node.command(&programs.heddle_cni).arg("--list").ok()?;
    lines.extend(plugins.lines().map(|name| format!("plugin {name}")));
    let mut keys = configurations::effective(&node, programs, MINIMAL)?;
    keys.remove("node_name");
    let keys = keys.iter();
    lines.extend(keys.map(|(key, value)| format!("key {key} = {value}")));

    let mut schemas = vec!["conf/helm/heddle/values.schema.json".to_owned()];
    for entry in fs::read_dir(find::workspace().join("docs/schemas"))? {
        schemas.push(format!("docs/schemas/{}", entry?.file_name().display()));
    }
    for path in schemas {
        if let Some(text) = read(&path) {
            let schema: Value = serde_json::from_str(&text)?;
            let name = path.rsplit('/').next().unwrap_or_default();
            lines.extend(fields::of_schema(
                &format!("schema {name} "),
                &schema,
                &schema,
            ));
        }
    }
    if let Some(values) = read("conf/helm/heddle/values.yaml") {
        lines.extend(fields::of_value("helm ", &serde_saphyr::from_str(&values)?));
    }
    Ok(lines)
}

/// Adds a command with its flags and subcommands, according to its help.
fn add_command(node: &Node, programs: &Programs, words: &[&str], lines: &mut Lines) -> Result {
    let mut command = node.command(&programs.heddle);
    let help = command.args(words).arg("--help").ok()?;
    let name = [&["heddle"], words].concat().join(" ");
    lines.insert(format!("command {name}"));
    let mut is_in_commands = false;
    for line in help.lines() {
        let tokens = line
            .split_whitespace()
            .filter_map(|word| word.split([',', '[']).next());
        let flags = tokens.clone().take_while(|word| word.starts_with('-'));
        let flags = flags.filter(|flag| flag.len() > 1 && line.starts_with("  "));
        lines.extend(flags.map(|flag| format!("command {name} {flag}")));
        if !line.starts_with(' ') {
            is_in_commands = line == "Commands:";
        } else if is_in_commands && line.starts_with("  ") && !line.starts_with("   ") {
            for subcommand in tokens.take(1).filter(|word| *word != "help") {
                add_command(node, programs, &[words, &[subcommand]].concat(), lines)?;
            }
        }
    }
    Ok(())
}

/// HTTP routes, metrics, exit codes, the checks of `doctor`, JSON fields without a schema, and the
/// keys of the conflist.
pub fn of_node(member: &Member) -> Result<Lines> {
    let mut lines = Lines::new();
    for route in ROUTES {
        let head = format!("GET {route} HTTP/1.1\r\nHost: localhost");
        let (socket, tcp) = member.node.run(|| -> Result<_> {
            let socket = http_request(UnixStream::connect("/run/heddle/heddle.sock")?, &head)?;
            Ok((socket, http_request(TcpStream::connect(HTTP)?, &head)?))
        })?;
        lines.extend(outcome(&socket).map(|outcome| format!("socket {route} {outcome}")));
        lines.extend(outcome(&tcp).map(|outcome| format!("http {route} {outcome}")));
        if route == "/metrics" {
            lines.extend(tcp.lines().filter_map(metric));
        }
    }
    for command in COMMANDS {
        let status = member.heddle(command).output()?.status;
        lines.insert(format!("heddle {command}: {status}"));
    }
    for command in WITHOUT_SCHEMA {
        let document = json_of(member, command).unwrap_or_default();
        lines.extend(fields::of_value(&format!("json {command} "), &document));
    }
    let findings = json_of(member, "doctor")?;
    let findings = findings.as_array().into_iter().flatten();
    lines.extend(findings.map(|finding| format!("doctor {}", finding["check"])));
    let conflist = read_text(member, "/etc/cni/net.d/10-heddle.conflist")?;
    lines.extend(fields::of_value("conflist ", &conflist.parse()?));
    Ok(lines)
}

/// Status code and, for a success, content type; `None` for an unknown route.
fn outcome(response: &str) -> Option<String> {
    let code = response.split(' ').nth(1).filter(|code| *code != "404")?;
    let mut headers = response.lines();
    let kind = headers.find_map(|line| line.strip_prefix("content-type: "));
    Some(match kind.filter(|_| code == "200") {
        Some(kind) => format!("{code} {kind}"),
        None => code.to_owned(),
    })
}

/// The type of a metric, or its name with those of its labels.
fn metric(line: &str) -> Option<String> {
    if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
        return Some(format!("metric {name_and_type}"));
    }
    let (name, labels) = line.strip_prefix("heddle_")?.split_once('{')?;
    let labels = labels
        .split("\",")
        .filter_map(|label| label.split_once('='));
    let labels: BTreeSet<&str> = labels.map(|(name, _)| name).collect();
    Some(format!("metric heddle_{name} {labels:?}"))
}
