//! The test executables that cargo has built, their cases, and the process of one case.
use std::io::{BufRead, Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::{Result, find, time_limit};
use serde::Deserialize;

/// The executables with the suites of the lab. The names of their cases need no prefix.
const SUITES: [&str; 2] = ["suites", "in_process"];
/// The executable with the rules for the source tree.
const STRUCTURE: &str = "structure";
/// The executable whose cases share clusters, and therefore a process: `make test-k8s` runs it.
const KUBERNETES: &str = "kubernetes";

/// A message of cargo about a file that it has built.
#[derive(Debug, Deserialize)]
struct Executable {
    executable: PathBuf,
    manifest_path: PathBuf,
    target: Target,
    profile: Profile,
}

#[derive(Debug, Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Profile {
    test: bool,
}

/// One test.
#[derive(Debug)]
pub struct Case {
    /// `suite::case` in the lab; `crate::case` or `crate::executable::case` elsewhere.
    pub name: String,
    name_in_executable: String,
    executable: Arc<Executable>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    /// With the reason.
    Skipped(String),
    /// With the output.
    Failed(String),
}

/// The cases of the test executables in the messages of `cargo test --no-run --message-format json`.
pub fn cases(messages: impl BufRead) -> Result<Vec<Case>> {
    let messages = messages.lines().collect::<std::io::Result<Vec<_>>>()?;
    let last: serde_json::Value = serde_json::from_str(messages.last().map_or("{}", |line| line))?;
    ensure!(last["success"] == true, "the tests are not built");
    let executables = messages
        .iter()
        .filter_map(|line| serde_json::from_str::<Executable>(line).ok())
        .filter(|file| file.profile.test && !file.is_kubernetes_suite());
    let mut cases = Vec::new();
    for executable in executables.map(Arc::new) {
        let output = executable.command().arg("--list").output()?;
        ensure!(output.status.success(), "{executable:?}: {output:?}");
        let list = String::from_utf8(output.stdout)?;
        let names = list.lines().filter_map(|line| line.strip_suffix(": test"));
        cases.extend(names.map(|name| Case {
            name: executable.prefix() + name,
            name_in_executable: name.to_owned(),
            executable: executable.clone(),
        }));
    }
    Ok(cases)
}

impl Executable {
    /// A crate may have the same name.
    fn is_kubernetes_suite(&self) -> bool {
        self.target.name == KUBERNETES
            && self.target.kind == ["test"]
            && self.directory().ends_with("tests")
    }

    fn directory(&self) -> PathBuf {
        self.manifest_path.with_file_name("")
    }

    fn prefix(&self) -> String {
        let target = self.target.name.replace('-', "_");
        let directory = self.directory();
        let package = directory.file_name().unwrap_or_default().to_string_lossy();
        match (&*package, self.target.kind == ["test"]) {
            _ if self.is_in_lab() => String::new(),
            ("tests", _) | (_, false) => format!("{target}::"),
            (package, true) => format!("{}::{target}::", package.replace('-', "_")),
        }
    }

    fn is_in_lab(&self) -> bool {
        SUITES.contains(&self.target.name.as_str())
    }

    /// The other tests compute most of the time. At a lower priority, they do not delay the daemons of the lab.
    #[allow(clippy::disallowed_methods, reason = "it runs tests")]
    fn command(&self) -> Command {
        let niceness = if self.is_in_lab() { 0 } else { 5 };
        let mut command = Command::new("nice");
        command.arg(format!("-n{niceness}")).arg(&self.executable);
        command.current_dir(self.directory()).stdin(Stdio::null());
        // This program records the duration, under the full name of the case.
        command.env_remove(time_limit::DURATIONS);
        command
    }
}

impl Case {
    /// Whether it belongs to a suite of the lab.
    pub fn is_in_lab(&self) -> bool {
        self.executable.is_in_lab()
    }

    /// Whether it belongs to the suite `structure`.
    pub fn is_in_structure(&self) -> bool {
        self.executable.target.name == STRUCTURE
    }

    /// Whether its executable belongs to the crate in this folder of the workspace.
    pub fn is_in_crate(&self, folder: &Path) -> bool {
        let Ok(folder) = find::workspace().join(folder).canonicalize() else {
            return false;
        };
        let directory = self.executable.directory().canonicalize();
        directory.is_ok_and(|directory| directory == folder)
    }

    pub fn run(&self) -> Result<Outcome> {
        // Not a pipe, which a process that the case has left behind would keep open.
        let mut file = tempfile::tempfile()?;
        let mut command = self.executable.command();
        command.args(["--exact", "--nocapture", &self.name_in_executable]);
        command.stdout(file.try_clone()?).stderr(file.try_clone()?);
        let status = wait_or_kill(command.spawn().context("cannot start the case")?)?;
        let mut bytes = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut bytes)?;
        let output = String::from_utf8_lossy(&bytes);
        Ok(match status {
            None => Outcome::Failed(format!("{output}\n{}", time_limit::exceeded())),
            Some(status) if status.success() => outcome(&self.name_in_executable, &output),
            Some(status) => Outcome::Failed(format!("{output}\n{status}")),
        })
    }
}

/// `None` if the process has reached the time limit. The daemons of the lab end with it.
fn wait_or_kill(mut child: Child) -> Result<Option<ExitStatus>> {
    let start = Instant::now();
    while start.elapsed() < time_limit::of_a_case() {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        sleep((start.elapsed() / 10).clamp(Duration::from_millis(2), Duration::from_millis(100)));
    }
    child.kill()?;
    child.wait()?;
    Ok(None)
}

/// The outcome of a case whose process has succeeded. A case that has skipped a part of itself has not passed.
fn outcome(name: &str, output: &str) -> Outcome {
    let first_line_after = |mark: &str| output.split_once(mark)?.1.lines().next();
    let reason = first_line_after("\nskipped: ")
        .or_else(|| first_line_after("... skipped: "))
        .or_else(|| first_line_after("... ignored, "));
    if let Some(reason) = reason {
        let reason = reason.strip_prefix(&format!("{name}: ")).unwrap_or(reason);
        Outcome::Skipped(reason.to_owned())
    } else if output.contains("test result: ok. 1 passed;") {
        Outcome::Passed
    } else {
        Outcome::Failed(format!("{output}\nit has not run, and names no reason"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Case {
        /// A case of the target with this name, of the crate in `folder`.
        pub fn example(folder: &str, target: &str, name: &str) -> Case {
            // Cargo reports paths without `..`.
            let directory = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(folder);
            let executable = Executable {
                executable: PathBuf::new(),
                manifest_path: directory.join("Cargo.toml"),
                target: Target {
                    name: target.to_owned(),
                    kind: Vec::new(),
                },
                profile: Profile { test: true },
            };
            Case {
                name: name.to_owned(),
                name_in_executable: name.to_owned(),
                executable: Arc::new(executable),
            }
        }
    }

    #[test]
    fn only_a_case_that_has_run_completely_passes() {
        let of = |line: &str, passed: u8| {
            let end = format!("test result: ok. {passed} passed; 0 failed");
            outcome(
                "a::b",
                &format!("running 1 test\ntest a::b ... {line}\n{end}"),
            )
        };
        let skipped = |reason: &str| Outcome::Skipped(reason.to_owned());
        assert_eq!(of("ok", 1), Outcome::Passed);
        assert_eq!(of("\nskipped: a::b: no nft\nignored", 0), skipped("no nft"));
        assert_eq!(of("skipped: no cgroup\nok", 1), skipped("no cgroup"));
        assert_eq!(of("ignored, measures", 0), skipped("measures"));
        assert!(matches!(of("ignored", 0), Outcome::Failed(_)));
    }
}
