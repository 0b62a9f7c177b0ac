//! Calls plugins, with no other work in the measured time.
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::{Node, Plugins, Result, find};
use serde_json::Value;

use crate::release::{self, Programs, RELEASE};

/// A set of plugins.
#[derive(Clone, Debug)]
pub struct Side {
    /// `Heddle`, the last release, or `reference` with a version.
    pub name: String,
    directory: PathBuf,
    pub ours: bool,
}

/// A node with one set of plugins.
#[derive(Debug)]
pub struct SideNode {
    pub side: Side,
    pub plugins: Plugins,
}

impl Side {
    /// Where to install Heddle's plugins. The reference plugins are on a disk, so ours are too:
    /// programs start more slowly from a node's overlay file system. Two releases are compared on
    /// tmpfs, because the page cache alone can make one copy of a file a third slower to start.
    pub fn parent_directory() -> PathBuf {
        if release::is_only_peer() {
            "/dev/shm".into()
        } else {
            find::workspace().join("target")
        }
    }

    /// Heddle's plugins, then the installed sets of reference plugins, or else those of the last
    /// release. Also returns which ones are not installed.
    /// Heddle's are installed in `directory`.
    pub fn all(directory: &Path) -> Result<(Vec<Side>, Vec<String>)> {
        Plugins::copy_to(directory, &fs::read(find::heddle_cni()?)?)?;
        let mut sides = vec![Side {
            name: "Heddle".into(),
            directory: directory.into(),
            ours: true,
        }];
        let mut missing = Vec::new();
        if release::is_only_peer() {
            let directory = directory.join(RELEASE);
            fs::create_dir(&directory)?;
            Plugins::copy_to(&directory, &Programs::released()?.heddle_cni)?;
            sides.push(Side {
                name: RELEASE.into(),
                directory,
                ours: false,
            });
            return Ok((sides, missing));
        }
        for (directory, version, remedy) in [
            (
                find::reference_dir(),
                "dpkg-query -W -f ${Version} containernetworking-plugins",
                "install containernetworking-plugins (`make deps`)",
            ),
            (
                find::latest_reference_dir(),
                "cat VERSION",
                "run `make bench-peers`",
            ),
        ] {
            match directory.join("bridge").is_file() {
                true => sides.push(Side {
                    name: format!("reference {}", short(&command_output(version, &directory))),
                    directory,
                    ours: false,
                }),
                false => missing.push(format!(
                    "no reference plugins in {}: {remedy}",
                    directory.display()
                )),
            }
        }
        Ok((sides, missing))
    }

    /// The same plugins in another directory.
    pub fn moved(&self, directory: &Path) -> Side {
        Side {
            directory: directory.into(),
            ..self.clone()
        }
    }

    /// The directory, as the node sees it.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn on_new_node(&self) -> Result<SideNode> {
        let node = Node::new(&self.name)?;
        let plugins = match self.ours {
            true => Plugins::heddle(&node)?,
            false => Plugins::reference(&node).with_path(&self.directory.to_string_lossy()),
        };
        Ok(SideNode {
            side: self.clone(),
            plugins,
        })
    }

    /// The duration of one call, from before `fork` until after the exit. Must run on the node, see
    /// [`Node::run`].
    pub fn timed(&self, verb: &str, conf: &Value, pod: &str) -> Result<Duration> {
        Ok(self.call(verb, conf, pod)?.0)
    }

    /// As [`Side::timed`], and returns the output.
    pub fn call(&self, verb: &str, conf: &Value, pod: &str) -> Result<(Duration, Vec<u8>)> {
        let kind = conf["type"]
            .as_str()
            .context("the configuration has no type")?;
        let stdin = conf.to_string();
        #[allow(
            clippy::disallowed_methods,
            reason = "`lab::Command` starts threads, which would be measured"
        )]
        let mut command = Command::new(self.directory.join(kind));
        command
            .env("CNI_COMMAND", verb)
            .env("CNI_CONTAINERID", pod)
            .env("CNI_NETNS", format!("/run/netns/{pod}"))
            .env("CNI_IFNAME", "eth0")
            .env("CNI_PATH", &self.directory)
            // As below an init system and a container runtime, which Heddle recognises by their
            // names.
            .env("HEDDLE_CNI_ORPHANS_COLLECTED", "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let start = Instant::now();
        let mut child = command.spawn()?;
        if let Some(mut pipe) = child.stdin.take() {
            match pipe.write_all(stdin.as_bytes()) {
                // VERSION can finish without reading its input.
                Err(error) if error.kind() != ErrorKind::BrokenPipe => return Err(error.into()),
                _ => {}
            }
        }
        let output = child.wait_with_output()?;
        let took = start.elapsed();
        ensure!(
            output.status.success(),
            "{verb} by {}: {}",
            self.name,
            String::from_utf8_lossy(&output.stdout)
        );
        Ok((took, output.stdout))
    }
}

/// A version without the revision of Debian and the prefix `v` of Go.
fn short(version: &str) -> &str {
    let version = version.trim_start_matches('v');
    version.split('+').next().unwrap_or(version)
}

/// The output of a command in a directory; `of unknown version` if it fails.
pub fn command_output(line: &str, directory: &Path) -> String {
    let mut words = line.split(' ');
    #[allow(
        clippy::disallowed_methods,
        reason = "it runs on this machine, not on a virtual node"
    )]
    let output = Command::new(words.next().unwrap_or_default())
        .args(words)
        .current_dir(directory)
        .output();
    let text = output
        .ok()
        .filter(|output| output.status.success())
        .and_then(|output| String::from_utf8(output.stdout).ok());
    let line = text.as_deref().map_or("of unknown version", str::trim);
    line.to_owned()
}
