//! What both implementations are given, and the files that describe it.
use std::path::PathBuf;
use std::{fmt, fs};

use anyhow::{Context, ensure};
use lab::{Result, find};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::parity::connections::Connection;

/// Scripts run on the host, with the functions of `host.sh`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Scenario {
    pub name: String,
    /// The conflist's plugins, with their `runtimeConfig`. An entry `{script: …}` stands for a
    /// third party's plugin.
    pub plugins: Vec<Value>,
    /// `cniVersion`; default: 1.0.0.
    pub version: Option<String>,
    /// `CNI_IFNAME`; default: eth0.
    pub ifname: Option<String>,
    /// `CNI_ARGS`.
    pub args: String,
    /// A script that prepares the host and the pod.
    pub before: String,
    /// A script that runs between ADD and CHECK.
    pub running: String,
    /// Attaches another pod first, with these changes to each plugin's configuration. It stays.
    pub earlier_pod: Option<Vec<Value>>,
    /// They are opened before CHECK. Each must be accepted or refused, not dropped.
    pub connections: Vec<Connection>,
    pub expect: Expectation,
    pub dhcp: Option<Dhcp>,
    /// Repeats the scenario for each of these versions.
    #[serde(skip_serializing)]
    pub versions: Vec<String>,
    /// Repeats the scenario after `shared_host`.
    #[serde(skip_serializing)]
    pub also_shared: bool,
}

/// Keeps a mistake in a scenario from passing as two equal failures.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Expectation {
    /// The reference's ADD and CHECK succeed.
    #[default]
    Healthy,
    /// The reference's ADD succeeds, and its CHECK fails.
    Damaged,
    /// The reference's ADD fails, and Heddle's returns this code.
    Rejected(u64),
    Anything,
}

/// Runs a DHCP server in the LAN, and the reference's `dhcp` daemon on the host.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Dhcp {
    Leases,
    /// The server must also learn that DEL has ended the lease.
    Releases,
}

impl Scenario {
    /// The scenarios of a file in `shapes`, with their repetitions.
    pub fn load(name: &str) -> Result<Vec<Scenario>> {
        let shapes: Vec<Scenario> = read(&format!("shapes/{name}.yaml"))?;
        ensure!(!shapes.is_empty(), "{name} has no scenarios");
        let in_versions = shapes.into_iter().flat_map(Scenario::in_each_version);
        Ok(in_versions.flat_map(Scenario::on_each_host).collect())
    }

    fn in_each_version(self) -> Vec<Scenario> {
        if self.versions.is_empty() {
            return vec![self];
        }
        let in_version = |version: &String| Scenario {
            version: Some(version.clone()),
            ..self.clone()
        };
        self.versions.iter().map(in_version).collect()
    }

    fn on_each_host(self) -> Vec<Scenario> {
        if !self.also_shared {
            return vec![self];
        }
        let shared = Scenario {
            before: format!("{}\nshared_host", self.before),
            ..self.clone()
        };
        vec![self, shared]
    }

    pub fn version(&self) -> &str {
        self.version.as_deref().unwrap_or("1.0.0")
    }

    pub fn ifname(&self) -> &str {
        self.ifname.as_deref().unwrap_or("eth0")
    }

    /// Earlier versions have no CHECK, and their DEL gets no `prevResult`.
    pub fn has_check(&self) -> bool {
        self.version() >= "0.4.0"
    }

    pub fn plugins_of_earlier_pod(&self) -> Option<Vec<Value>> {
        let mut plugins = self.plugins.clone();
        for (plugin, changes) in plugins.iter_mut().zip(self.earlier_pod.as_ref()?) {
            merge(plugin, changes);
        }
        Some(plugins)
    }
}

/// Compact JSON, which can be pasted into a file in `shapes`. Patterns are matched against it.
impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = serde_json::to_value(self).map_err(|_| fmt::Error)?;
        if let Some(fields) = fields.as_object_mut() {
            fields.retain(|_, value| !value.is_null() && *value != "");
        }
        write!(f, "{fields}")
    }
}

/// Merges objects recursively, and replaces other values.
pub fn merge(target: &mut Value, changes: &Value) {
    match changes {
        Value::Object(changes) if target.is_object() => {
            for (key, change) in changes {
                merge(&mut target[key], change);
            }
        }
        _ => *target = changes.clone(),
    }
}

/// The path of one of the suite's data files.
pub fn path(file: &str) -> PathBuf {
    find::workspace().join("tests/suites/parity").join(file)
}

pub fn read<T: DeserializeOwned>(file: &str) -> Result<T> {
    let text = fs::read_to_string(path(file)).with_context(|| file.to_owned())?;
    // With JSON's rules for enums, a printed scenario has the syntax of the files.
    let value: Value = serde_saphyr::from_str(&text).with_context(|| file.to_owned())?;
    serde_json::from_value(value).with_context(|| file.to_owned())
}
