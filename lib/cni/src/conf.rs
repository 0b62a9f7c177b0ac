//! The network configuration of a call (specification, section 4, "Deriving execution
//! configuration").

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::error::quoted;
use crate::{AddResult, Attachment, Code, Command, Error, Result, Version, files, go_json, names};

/// Keys that the runtime adds to a plugin's configuration.
pub(crate) const RUNTIME_KEYS: [&str; 5] =
    ["args", "cniVersion", "name", "prevResult", "runtimeConfig"];

/// The network configuration. Keys that the protocol defines are fields; plugin-specific keys are
/// read with [`NetConf::parse`].
#[derive(Clone, Debug)]
pub struct NetConf {
    /// `cniVersion`; absent means 0.1.0.
    pub version: Version,
    /// The network's `name`.
    pub name: String,
    /// The plugin's `type`.
    pub plugin_type: String,
    /// `prevResult`, converted from the configuration's CNI version. If it is invalid, ADD and
    /// CHECK fail; the other commands treat it as absent, because DEL must succeed without it.
    pub prev_result: Option<AddResult>,
    /// `cni.dev/valid-attachments` or `cni.dev/attachments`; only set for GC.
    pub valid_attachments: Option<Vec<Attachment>>,
    raw: Value,
}

impl NetConf {
    /// Validates the configuration `doc` of a plugin that supports `versions`.
    pub(crate) fn new(doc: Value, versions: &[Version], command: Command) -> Result<Self> {
        let name: String = parse_path(&doc, &["name"])?.unwrap_or_default();
        names::check_network_name(&name)?;
        let version = supported_version(&doc, versions)?;
        let prev_result = prev_result(&doc, version, command)?;
        let valid_attachments = match command {
            Command::Gc => valid_attachments(&doc)?,
            _ => None,
        };
        Ok(NetConf {
            version,
            name,
            plugin_type: parse_path(&doc, &["type"])?.unwrap_or_default(),
            prev_result,
            valid_attachments,
            raw: doc,
        })
    }

    /// Deserializes the whole configuration by Go's rules: keys match case-insensitively,
    /// `null` means absent, and unknown keys are ignored.
    ///
    /// # Errors
    /// Code 7, with key and value, if a value has the wrong type.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T> {
        go_json::from_value(&self.raw).map_err(|e| Error::invalid_config(e.to_string()))
    }

    /// Deserializes the value at `path`, e.g. `["ipam"]` or `["args", "cni"]`; `T::default()` if it
    /// is absent.
    ///
    /// # Errors
    /// Same as [`NetConf::parse`].
    pub fn parse_key<T: DeserializeOwned + Default>(&self, path: &[&str]) -> Result<T> {
        parse_path(&self.raw, path).map(Option::unwrap_or_default)
    }

    /// Removes top-level keys from the unparsed configuration, so that [`NetConf::parse`] does not
    /// see them.
    pub fn remove_keys(&mut self, keys: &[String]) {
        if let Some(object) = self.raw.as_object_mut() {
            object.retain(|key, _| !keys.contains(key));
        }
    }

    /// Replaces all keys except those that the runtime has added.
    pub fn replace_plugin_keys(&mut self, mut keys: Map<String, Value>) {
        if let Value::Object(old) = self.raw.take() {
            let from_runtime = |(key, _): &(String, Value)| RUNTIME_KEYS.contains(&key.as_str());
            keys.extend(old.into_iter().filter(from_runtime));
        }
        self.raw = Value::Object(keys);
    }

    pub fn raw(&self) -> &Value {
        &self.raw
    }
}

/// Parses `stdin` as a JSON object, or fails with code 6. As in Go, `null` is an empty object.
pub(crate) fn decode(stdin: &[u8]) -> Result<Value> {
    let invalid = |why: String| {
        Error::new(
            Code::Decode,
            format!("error unmarshall network config: {why}"),
        )
    };
    files::reject_byte_order_mark(stdin).map_err(|error| invalid(error.to_string()))?;
    let doc: Value = serde_json::from_slice(stdin).map_err(|error| invalid(error.to_string()))?;
    match doc {
        Value::Null => Ok(Value::Object(Map::new())),
        Value::Object(_) => Ok(doc),
        _ => Err(invalid("expected a JSON object".into())),
    }
}

/// Reads `cniVersion`. Fails with code 1 if it is unknown or not in `supported`.
fn supported_version(doc: &Value, supported: &[Version]) -> Result<Version> {
    let text: String = parse_path(doc, &["cniVersion"])?.unwrap_or_default();
    if let Ok(version) = text.parse::<Version>()
        && supported.contains(&version)
    {
        return Ok(version);
    }
    let names: Vec<_> = supported.iter().map(|version| version.as_str()).collect();
    let details = format!("config is {text:?}, plugin supports {}", quoted(&names));
    Err(Error::new(Code::IncompatibleVersion, "incompatible CNI versions").details(details))
}

/// `prevResult`, if the configuration has it. An invalid one is an error only for ADD and CHECK.
fn prev_result(doc: &Value, version: Version, command: Command) -> Result<Option<AddResult>> {
    let found = doc
        .as_object()
        .and_then(|object| go_json::find_key(object, "prevResult"));
    let Some((_, value)) = found else {
        return Ok(None);
    };
    match AddResult::from_json(value, version) {
        Ok(result) => Ok(Some(result)),
        Err(error) if matches!(command, Command::Add | Command::Check) => Err(
            Error::invalid_config(format!("could not parse prevResult: {error}")),
        ),
        // DEL must succeed without the result, and GC and STATUS do not use it.
        Err(_) => Ok(None),
    }
}

/// The attachments that GC must keep, under either of the two keys that runtimes use; `None` if
/// both are absent.
fn valid_attachments(doc: &Value) -> Result<Option<Vec<Attachment>>> {
    match parse_path(doc, &["cni.dev/valid-attachments"])? {
        Some(list) => Ok(Some(list)),
        None => parse_path(doc, &["cni.dev/attachments"]),
    }
}

/// Deserializes the value at `path`; `None` if it is absent, code 7 if it has the wrong type.
fn parse_path<T: DeserializeOwned>(doc: &Value, path: &[&str]) -> Result<Option<T>> {
    go_json::from_path(doc, path).map_err(|e| Error::invalid_config(e.to_string()))
}

/// The version in which to format the reply: `cniVersion`, if it is present and known.
/// [`NetConf::new`] reports an invalid one.
pub(crate) fn version(doc: &Value) -> Option<Version> {
    let text: Option<String> = parse_path(doc, &["cniVersion"]).ok()?;
    text?.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, Deserialize, PartialEq)]
    #[serde(rename_all = "camelCase", default)]
    struct Ipam {
        data_dir: String,
        step: u8,
    }

    #[derive(Debug, Default, Deserialize, PartialEq)]
    #[serde(default)]
    struct Conf {
        bridge: String,
        ipam: Ipam,
    }

    fn conf() -> NetConf {
        let doc = json!({
            "cniVersion": "1.0.0", "name": "net", "Bridge": "cbr0", "IPAM": {"dataDIR": "/d", "Step": 300},
            "runtimeConfig": null, "args": {"CNI": {"step": 7}}, "dns": "8.8.8.8",
        });
        NetConf::new(doc, Version::ALL, Command::Add).unwrap()
    }

    fn parse_key<T: DeserializeOwned + Default>(path: &[&str]) -> std::result::Result<T, String> {
        conf().parse_key(path).map_err(|e| {
            assert_eq!(e.code, Code::InvalidConfig);
            e.msg
        })
    }

    #[test]
    fn keys_match_case_insensitively_and_absent_ones_have_the_default_value() {
        assert_eq!(parse_key(&["bridge"]), Ok("cbr0".to_owned()));
        assert_eq!(parse_key(&["ipam", "datadir"]), Ok("/d".to_owned()));
        let seven = Ipam {
            step: 7,
            ..Ipam::default()
        };
        assert_eq!(parse_key(&["args", "cni"]), Ok(seven));
        for absent in [
            &["runtimeConfig"][..],
            &["runtimeConfig", "ips"],
            &["args", "labels"],
            &["x", "y", "z"],
        ] {
            assert_eq!(parse_key(absent), Ok(Ipam::default()), "{absent:?}");
        }
    }

    #[test]
    fn an_error_contains_the_full_path_as_spelled_in_the_configuration() {
        let step =
            r#"invalid value 300 for key "IPAM.Step": expected a whole number from 0 to 255"#;
        assert_eq!(parse_key::<Ipam>(&["ipam"]), Err(step.into()));
        assert_eq!(parse_key::<u8>(&["ipam", "step"]), Err(step.into()));
        let error = conf().parse::<Conf>().unwrap_err();
        assert_eq!(
            (error.code, error.msg.as_str()),
            (Code::InvalidConfig, step)
        );
        let object = r#"invalid value "8.8.8.8" for key "dns": expected an object"#;
        assert_eq!(
            parse_key::<Vec<String>>(&["dns", "search"]),
            Err(object.into())
        );
    }
}
