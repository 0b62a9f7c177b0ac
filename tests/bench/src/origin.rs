//! The run that a figure is from.
use std::path::Path;
use std::{env, fs};

use lab::find;
use serde::{Deserialize, Serialize};

use crate::side::command_output;

/// When, with which programs and where a section was measured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub date: String,
    /// The commit of the programs, with `-dirty` if the checkout had changes.
    pub commit: String,
    /// The machine or the emulator, with its kernel. A machine also has its load before the run.
    pub machine: String,
}

impl Origin {
    /// Today, on this machine. `BENCH_COMMIT` names the commit if the programs were not built from
    /// this checkout.
    pub fn of_this_run() -> Self {
        Self {
            date: command_output("date -u +%F", Path::new("/")),
            commit: env::var("BENCH_COMMIT").unwrap_or_else(|_| commit_of_checkout()),
            machine: this_machine(),
        }
    }

    /// The same run on another machine.
    pub fn on(&self, machine: String) -> Self {
        Self {
            machine,
            ..self.clone()
        }
    }
}

/// The files that the benchmark writes do not count as changes.
fn commit_of_checkout() -> String {
    let commit = command_output("git rev-parse --short=8 HEAD", find::workspace());
    let changes = command_output(
        "git status --porcelain --untracked-files=no -- . :!docs/develop/benchmarks :!README.md",
        find::workspace(),
    );
    if changes.is_empty() {
        commit
    } else {
        format!("{commit}-dirty")
    }
}

fn this_machine() -> String {
    let processors = std::thread::available_parallelism().map_or(0, usize::from);
    let model = value_in("/proc/cpuinfo", "model name");
    let memory = value_in("/proc/meminfo", "MemTotal");
    let system = value_in("/etc/os-release", "PRETTY_NAME");
    let kernel = command_output("uname -r", Path::new("/"));
    let loads = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = loads.split(' ').next().unwrap_or_default();
    format!("{processors} × {model}, {memory}, {system}, Linux {kernel}, load average {load}")
}

/// The value of a line such as `key: value` or `key="value"`. It is only a description, and empty
/// if it cannot be read.
fn value_in(file: &str, key: &str) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let rest = text.lines().find_map(|line| line.strip_prefix(key));
    let value = rest
        .unwrap_or_default()
        .trim_start_matches([' ', '\t', ':', '=']);
    value.trim_matches('"').to_owned()
}
