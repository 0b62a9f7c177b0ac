//! The file from which `heddle-bridge` reads its response to the CNI STATUS command.
//!
//! If the plugin queried the daemon's socket instead, every daemon restart would make the node
//! NotReady. The file deliberately doesn't survive a reboot, because by then the old conflist's
//! addresses may belong to another node. Runtimes older than CNI 1.1 treat the conflist itself as
//! the readiness signal, so the conflist is written last.

use std::path::PathBuf;

use cni::files::{self, Durability};
use node_api::Problem;
use node_api::config::Config;
use node_host::run_files;
use serde_json::{Value, json};

use crate::core::conditions::{Condition, Impact};
use crate::core::health::Verdict;

/// The STATUS error codes from the CNI specification.
const PLUGIN_NOT_AVAILABLE: u32 = 50;
const LIMITED_CONNECTIVITY: u32 = 51;

#[derive(Debug, PartialEq)]
pub struct NodeStatus {
    pub verdict: Verdict,
    /// The conflist's entry for `heddle-bridge`. During ADD, the plugin prefers it to the
    /// configuration from the runtime, which may be an outdated copy.
    pub plugin: Option<Value>,
}

/// The status file. It is below `/run`, so that it survives a restart of the daemon, but not a
/// reboot.
#[derive(Debug)]
pub struct StatusFile(PathBuf);

impl StatusFile {
    pub fn new(config: &Config) -> Self {
        Self(config.run_dir.join(run_files::CNI_STATUS))
    }

    pub fn path(&self) -> &PathBuf {
        &self.0
    }

    /// Writes the response that the CNI specification defines (section STATUS): code 50 if no pod
    /// can be added, 51 if existing pods have limited connectivity, an empty object otherwise. An
    /// unknown verdict keeps the old code.
    pub fn write(&self, status: &NodeStatus) -> Result<(), Problem> {
        let verdict = &status.verdict;
        let mut response = match verdict {
            Verdict::Unknown => match self.read() {
                Some(old) if status.plugin.is_some() => old,
                _ => return Ok(()),
            },
            Verdict::Ok => json!({}),
            Verdict::Failing(Condition { impact, problem }) => {
                let code = if *impact == Impact::NoTraffic {
                    LIMITED_CONNECTIVITY
                } else {
                    PLUGIN_NOT_AVAILABLE
                };
                json!({"code": code, "msg": problem.to_string()})
            }
        };
        if let Some(plugin) = &status.plugin {
            response["plugin"] = plugin.clone();
        }
        // Readable by runtimes of other users.
        let response = response.to_string();
        let written = files::replace(&self.0, response.as_bytes(), 0o644, Durability::None);
        // `heddle-bridge` also reads the file during ADD, and must refuse the ADD for a problem
        // with this impact.
        let refuses_add = matches!(verdict, Verdict::Failing(condition) if condition.impact == Impact::NoAddresses);
        if written.is_err() && refuses_add {
            // The old response would let ADD pass. Without the file, the plugin refuses it.
            self.delete();
        }
        written.map_err(|error| {
            let cause = format!("cannot write the response to the CNI command STATUS: {error}");
            Problem::new(self.0.display(), cause).with_remedy("free space in \"run_dir\"")
        })
    }

    /// `None` if the file is missing or invalid, in which case the plugin refuses ADD.
    fn read(&self) -> Option<Value> {
        let response: Value = serde_json::from_slice(&files::read(&self.0).ok()?).ok()?;
        response.is_object().then_some(response)
    }

    fn delete(&self) {
        if let Err(error) = std::fs::remove_file(&self.0)
            && !files::is_missing(&error)
        {
            tracing::warn!(file = %self.0.display(), %error, "cannot delete the outdated status");
        }
    }
}
