//! Loads network configuration lists and derives the configuration of each plugin.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use base::syntax::describe_json_error;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::RuntimeConf;
use crate::{AddResult, Attachment, Code, Error, Result, UnknownVersion, Version, go_json};

/// A network configuration list (specification, section 1), loaded with the semantics of libcni.
#[derive(Clone, Debug, PartialEq)]
pub struct Conflist {
    /// The network's `name`.
    pub name: String,
    /// The newest supported version in `cniVersion` and `cniVersions`.
    pub version: Version,
    /// `disableCheck`: the runtime must not use CHECK.
    pub disable_check: bool,
    /// `disableGC`: the runtime must not use GC.
    pub disable_gc: bool,
    /// The plugins, in the order in which ADD runs them.
    pub plugins: Vec<PluginConf>,
    /// `loadOnlyInlinedPlugins`: don't load more plugins from the directory named after the
    /// network.
    inlined_only: bool,
    /// The unparsed list.
    pub bytes: Vec<u8>,
}

/// The configuration of one plugin of a list.
#[derive(Clone, Debug, PartialEq)]
pub struct PluginConf {
    /// `type`: the name of the executable.
    pub plugin_type: String,
    /// The `capabilities` that are set to `true`.
    pub capabilities: Vec<String>,
    conf: Map<String, Value>,
}

impl Conflist {
    /// Loads the first network called `name` in `dir`. Searches lists (`.conflist`) first, then
    /// single-plugin configurations (`.conf`, `.json`), each sorted by file name.
    ///
    /// # Errors
    /// If the network is not found, or, as in libcni, if a file before it is invalid.
    pub fn load_dir(dir: &Path, name: &str) -> Result<Self> {
        let lists = files(dir, &["conflist"])?;
        let singles = files(dir, &["conf", "json"])?;
        for file in &lists {
            let list = Self::load(file)?;
            if list.name == name {
                return Ok(list);
            }
        }
        for file in &singles {
            let list = Self::from_single(&read(file)?).map_err(|e| in_file(file, &e))?;
            if list.name == name {
                return Ok(list);
            }
        }
        let message = if lists.is_empty() && singles.is_empty() {
            format!("no net configurations found in {}", dir.display())
        } else {
            format!(
                "no net configuration with name {name:?} in {}",
                dir.display()
            )
        };
        Err(Error::invalid_config(message))
    }

    /// Loads `file`, plus any plugins in the sibling directory named after the network.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, or if there is no plugin.
    pub fn load(file: &Path) -> Result<Self> {
        let mut list = Self::parse(&read(file)?).map_err(|e| in_file(file, &e))?;
        if !list.inlined_only
            && let Some(dir) = file.parent()
        {
            for file in files(&dir.join(&list.name), &["conf"])? {
                let plugin = decode(&read(&file)?)
                    .and_then(PluginConf::new)
                    .map_err(|e| in_file(&file, &e))?;
                list.plugins.push(plugin);
            }
        }
        if list.plugins.is_empty() {
            return Err(in_file(
                file,
                &Error::invalid_config("no plugin configs found"),
            ));
        }
        Ok(list)
    }

    /// Parses a list. It may contain no plugins, because they can be in separate files.
    ///
    /// # Errors
    /// Code 6 or 7 if the list is invalid.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let doc = decode(bytes)?;
        let name: String = field(&doc, "name")?;
        if name.is_empty() {
            return Err(Error::invalid_config("no name"));
        }
        let inlined_only = flag(&doc, "loadOnlyInlinedPlugins")?;
        let plugins: Option<Vec<Value>> = field(&doc, "plugins")?;
        match &plugins {
            None if inlined_only => {
                return Err(Error::invalid_config(
                    "`loadOnlyInlinedPlugins` is true, and no 'plugins' key",
                ));
            }
            Some(plugins) if plugins.is_empty() => {
                return Err(Error::invalid_config("no plugins in list"));
            }
            _ => {}
        }
        let mut list = Conflist {
            name,
            version: version(&doc)?,
            disable_check: flag(&doc, "disableCheck")?,
            disable_gc: flag(&doc, "disableGC")?,
            plugins: Vec::new(),
            inlined_only,
            bytes: bytes.to_vec(),
        };
        for (i, conf) in plugins.unwrap_or_default().into_iter().enumerate() {
            let plugin = PluginConf::new(conf).map_err(|e| {
                Error::invalid_config(format!("failed to parse plugin config {i}: {e}"))
            })?;
            list.plugins.push(plugin);
        }
        Ok(list)
    }

    /// Converts the configuration of a single plugin to a list.
    fn from_single(bytes: &[u8]) -> Result<Self> {
        let doc = decode(bytes)?;
        let list = json!({
            "name": field::<String>(&doc, "name")?,
            "cniVersion": field::<String>(&doc, "cniVersion")?,
            "plugins": [doc],
        });
        Self::parse(list.to_string().as_bytes())
    }
}

impl PluginConf {
    fn new(conf: Value) -> Result<Self> {
        let plugin_type: String = field(&conf, "type")?;
        if plugin_type.is_empty() {
            return Err(Error::invalid_config("missing 'type'"));
        }
        let capabilities: BTreeMap<String, bool> = field(&conf, "capabilities")?;
        let Value::Object(conf) = conf else {
            return Err(Error::invalid_config("a plugin must be an object"));
        };
        Ok(PluginConf {
            plugin_type,
            capabilities: capabilities
                .into_iter()
                .filter(|(_, is_declared)| *is_declared)
                .map(|(capability, _)| capability)
                .collect(),
            conf,
        })
    }

    /// The string value of `key`, which is matched case-sensitively.
    pub(crate) fn string(&self, key: &str) -> Option<&str> {
        self.conf.get(key)?.as_str()
    }

    /// Describes the plugin for error messages, as libcni does.
    pub(super) fn description(&self) -> String {
        let name = go_json::find_key(&self.conf, "name").and_then(|(_, name)| name.as_str());
        match name {
            Some(name) if !name.is_empty() => format!("type={:?} name={name:?}", self.plugin_type),
            _ => format!("type={:?}", self.plugin_type),
        }
    }

    /// The configuration for STATUS, with the network's name and version added.
    pub(super) fn for_network(&self, list: &Conflist) -> Value {
        let mut conf = self.conf.clone();
        conf.insert("name".into(), list.name.as_str().into());
        conf.insert("cniVersion".into(), list.version.as_str().into());
        Value::Object(conf)
    }

    /// The configuration for ADD, DEL and CHECK, with `prevResult` and `runtimeConfig`.
    pub(super) fn for_attachment(
        &self,
        list: &Conflist,
        prev_result: Option<&AddResult>,
        rt: &RuntimeConf,
    ) -> Result<Value> {
        let mut conf = self.for_network(list);
        if let Some(result) = prev_result {
            conf["prevResult"] = result.to_json(list.version)?;
        }
        // A plugin gets the runtime's arguments only for the capabilities that it declares, such as
        // `portMappings`.
        let runtime_config: Map<_, _> = self
            .capabilities
            .iter()
            .filter_map(|key| rt.capability_args.get_key_value(key))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        if !runtime_config.is_empty() {
            conf["runtimeConfig"] = runtime_config.into();
        }
        Ok(conf)
    }

    /// The configuration for GC. The list of valid attachments is passed under two different keys
    /// (containernetworking/cni#1101).
    pub(super) fn for_gc(&self, list: &Conflist, valid: Option<&[Attachment]>) -> Value {
        let mut conf = self.for_network(list);
        if let Some(valid) = valid {
            conf["cni.dev/valid-attachments"] = json!(valid);
            conf["cni.dev/attachments"] = json!(valid);
        }
        conf
    }
}

/// The newest supported version in `cniVersion` and `cniVersions`.
fn version(doc: &Value) -> Result<Version> {
    let listed: Vec<String> = field(doc, "cniVersions")?;
    let single: String = field(doc, "cniVersion")?;
    // Versions that do not parse are meant for newer runtimes.
    let newest = listed
        .iter()
        .chain([&single])
        .filter(|text| !text.is_empty())
        .filter_map(|text| text.parse::<Version>().ok())
        .max();
    if let Some(newest) = newest {
        return Ok(newest);
    }
    // `cniVersion` is absent, which means 0.1.0, or unknown.
    single
        .parse()
        .map_err(|error: UnknownVersion| Error::new(Code::IncompatibleVersion, error.to_string()))
}

/// Reads a boolean key. The strings `true` and `false` are accepted as well.
fn flag(doc: &Value, key: &str) -> Result<bool> {
    let value: Value = field(doc, key)?;
    match &value {
        Value::Null => Ok(false),
        Value::Bool(on) => Ok(*on),
        Value::String(s) if s.eq_ignore_ascii_case("true") => Ok(true),
        Value::String(s) if s.eq_ignore_ascii_case("false") => Ok(false),
        other => Err(Error::invalid_value(
            key,
            format_args!("{other}"),
            "expected a boolean",
        )),
    }
}

/// The value of a key; `T::default()` if it is absent, code 7 if it has the wrong type.
fn field<T: DeserializeOwned + Default>(doc: &Value, key: &str) -> Result<T> {
    go_json::from_path(doc, &[key])
        .map(Option::unwrap_or_default)
        .map_err(|e| Error::invalid_config(e.to_string()))
}

/// The files in `dir` with one of the extensions, sorted by name; none if the directory does not
/// exist.
fn files(dir: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(unreadable(dir, &error)),
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| unreadable(dir, &error))?;
        // An entry of unknown type counts as a file, and reading it reports the error.
        let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
        let path = entry.path();
        let extension = path.extension().unwrap_or_default();
        if !is_directory && extensions.iter().any(|wanted| extension == *wanted) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn read(file: &Path) -> Result<Vec<u8>> {
    crate::files::read(file).map_err(|e| unreadable(file, &e))
}

/// Parses JSON; code 6 if it is invalid. Rejects a byte order mark, because container runtimes do.
fn decode(bytes: &[u8]) -> Result<Value> {
    crate::files::reject_byte_order_mark(bytes)
        .map_err(|e| Error::new(Code::Decode, e.to_string()))?;
    serde_json::from_slice(bytes).map_err(|error| {
        let message = describe_json_error(&error, &String::from_utf8_lossy(bytes));
        Error::new(Code::Decode, message)
    })
}

fn unreadable(path: &Path, e: &io::Error) -> Error {
    Error::new(Code::Io, format!("error reading {}: {e}", path.display()))
}

fn in_file(file: &Path, e: &Error) -> Error {
    Error::new(
        e.code,
        format!("error parsing configuration list {}: {e}", file.display()),
    )
}

#[cfg(test)]
mod tests;
