//! Setting names on the command line, and parsing command-line values into each setting's type.

use std::path::Path;
use std::{fmt, iter};

use figment::Figment;
use figment::error::Kind;
use figment::providers::Serialized;
use toml::{Table, Value};

use super::former_names::ALIASES;
use super::messages::{shorten, value_error};
use super::{Config, REDACTED};
use crate::Problem;

/// Deeper than any setting is nested. Any further dots become part of the last name.
const MAX_DEPTH: usize = 4;

/// A key such as `vni` or `bgp.asn`. Former names are mapped to current ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingKey {
    /// The enclosing tables, the outermost first.
    pub(super) tables: Vec<String>,
    pub(super) name: String,
}

impl SettingKey {
    pub fn new(text: &str) -> Self {
        let renamed = ALIASES.iter().find(|(former, _)| *former == text);
        let text = renamed.map_or(text, |(_, current)| current);
        let mut tables: Vec<String> = text.splitn(MAX_DEPTH, '.').map(str::to_owned).collect();
        let name = tables.pop().unwrap_or_default();
        Self { tables, name }
    }

    /// All settings, without former names. A table is followed by its keys.
    pub fn all() -> Vec<Self> {
        Self::all_in(&[])
    }

    /// The settings in a table. serde lists them in its error for an unknown key.
    fn all_in(tables: &[String]) -> Vec<Self> {
        let key = |name: &str| Self {
            tables: tables.to_vec(),
            name: name.to_owned(),
        };
        let error = key("?").type_error(&Value::Boolean(true));
        let Some(Kind::UnknownField(_, names)) = error.map(|error| error.kind) else {
            return Vec::new();
        };
        let mut keys = Vec::new();
        for name in names {
            if tables.is_empty() && ALIASES.iter().any(|(former, _)| former == name) {
                continue;
            }
            keys.push(key(name));
            keys.extend(Self::all_in(&[tables, &[(*name).to_owned()]].concat()));
        }
        keys
    }

    /// The part before the first dot.
    pub fn top_level(&self) -> &str {
        self.tables.first().unwrap_or(&self.name)
    }

    pub fn find<'a>(&self, mut table: &'a Table) -> Option<&'a Value> {
        for name in &self.tables {
            table = table.get(name)?.as_table()?;
        }
        table.get(&self.name)
    }

    /// The same setting under its former name, if it was renamed.
    pub(super) fn former(&self) -> Option<Self> {
        let (former, _) = ALIASES
            .iter()
            .find(|(_, current)| *current == self.top_level())?;
        Some(Self {
            tables: Vec::new(),
            name: (*former).to_owned(),
        })
    }

    /// The environment variables that override this setting.
    pub fn variables(&self) -> Vec<String> {
        let keys = iter::once(self.clone()).chain(self.former());
        keys.map(|key| format!("HEDDLE_{}", key.top_level().to_uppercase()))
            .collect()
    }

    /// Returns an error if this is not a valid key for the configuration `file`.
    pub fn check_known(&self, file: &Path) -> Result<(), Problem> {
        let problem = match self.type_error(&Value::Boolean(true)) {
            Some(error) if matches!(error.kind, Kind::UnknownField(..)) => {
                value_error(&error, &serde_json::Value::Null, &[], file)
            }
            Some(error) if error.path.len() <= self.tables.len() => Problem::new(
                file.display(),
                format!("unknown key {:?}", self.to_string()),
            )
            .with_remedy(format!("use {:?} as a whole", error.path.join("."))),
            _ => return Ok(()),
        };
        Err(shorten(problem))
    }

    /// Parses `text` as a TOML value, an unquoted string or a comma-separated list, whichever
    /// matches this setting's type. If none matches, returns the most likely reading for validation
    /// to report.
    pub(super) fn parse_value(&self, text: &str) -> Result<Value, Problem> {
        let refuse = |cause: &str, remedy: &str| {
            Err(Problem::new(format!("\"{self}\""), cause).with_remedy(remedy))
        };
        if text.contains(REDACTED) {
            let cause = format!("{REDACTED} is what `heddle config get` prints for a secret");
            return refuse(&cause, "replace it by the secret");
        }
        let literal: Option<Value> = text.trim().parse().ok();
        if literal.is_none() && text.contains(char::is_control) {
            return refuse(
                "the value contains a line break or another control character",
                "pass one value on one line",
            );
        }
        let unquoted = literal.as_ref().and_then(Value::as_str).unwrap_or(text);
        let is_list = self.type_error(&Value::Array(Vec::new())).is_none();
        let plain = if is_list {
            split_list(unquoted)
        } else {
            Value::from(unquoted)
        };
        let Some(literal) = literal else {
            // The validation would quote the broken table, which may contain a password.
            if text.contains('{') && self.type_error(&plain).is_some() {
                return refuse(
                    "the value is not TOML",
                    r#"quote its text, and all of it for the shell, as in '[{name="text",number=1}]'"#,
                );
            }
            return Ok(plain);
        };
        if self.type_error(&literal).is_some() && self.type_error(&plain).is_none() {
            return Ok(plain);
        }
        Ok(literal)
    }

    fn type_error(&self, value: &Value) -> Option<figment::Error> {
        let mut table = Table::from_iter([(self.name.clone(), value.clone())]);
        for name in self.tables.iter().rev() {
            table = Table::from_iter([(name.clone(), table.into())]);
        }
        let error = Figment::from(Serialized::defaults(table))
            .extract::<Config>()
            .err();
        // Ignore missing fields: the file may supply the table's other required keys.
        error.filter(|error| !matches!(error.kind, Kind::MissingField(_)))
    }
}

/// Splits `a,b` or `[a, b]`. The latter is what remains of `["a", "b"]` once the shell strips the
/// quotes.
fn split_list(text: &str) -> Value {
    let inner = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .filter(|inner| !inner.contains(']'));
    let items = inner
        .unwrap_or(text)
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty());
    Value::Array(items.map(Value::from).collect())
}

impl fmt::Display for SettingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for table in &self.tables {
            write!(f, "{table}.")?;
        }
        f.write_str(&self.name)
    }
}
