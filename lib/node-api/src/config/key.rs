//! Setting names on the command line, and parsing command-line values into each setting's type.

use std::fmt;
use std::path::Path;

use toml::{Table, Value};

use super::messages::{dotted, shorten, unknown_key};
use super::schema::{self, Step};
use super::{REDACTED, environment, migration};
use crate::Problem;

/// Deeper than any setting is nested. Any further dots become part of the last name.
const MAX_DEPTH: usize = 4;

/// A key such as `vni` or `bgp.asn`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingKey {
    /// The enclosing tables, the outermost first.
    pub(super) tables: Vec<String>,
    pub(super) name: String,
}

impl SettingKey {
    pub fn new(text: &str) -> Self {
        let mut tables: Vec<String> = text.splitn(MAX_DEPTH, '.').map(str::to_owned).collect();
        let name = tables.pop().unwrap_or_default();
        Self { tables, name }
    }

    /// Creates a top-level key. Dots in `name` are not treated as separators.
    pub(super) fn named(name: &str) -> Self {
        Self {
            tables: Vec::new(),
            name: name.to_owned(),
        }
    }

    /// The keys of all settings. Each table is followed by the keys inside it.
    pub fn all() -> Vec<Self> {
        let mut keys = Vec::new();
        for name in schema::keys_of(&[]) {
            keys.push(Self::named(name));
            let inner = schema::keys_of(&[Step::Key(name)]).into_iter();
            keys.extend(inner.map(|inner| Self::new(&format!("{name}.{inner}"))));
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

    /// The name of the environment variable that overrides this setting, if such a variable is set.
    pub fn overriding_variable(&self) -> Option<String> {
        let mut variables = environment::variables().into_iter();
        let variable = variables.find(|variable| variable.key == self.top_level())?;
        Some(variable.name)
    }

    /// Returns an error if this is not a valid key for the configuration `file`.
    pub fn check_known(&self, file: &Path) -> Result<(), Problem> {
        let subject = file.display().to_string();
        let current = migration::current_key(self.top_level());
        if current != self.top_level() {
            let problem = Problem::new(subject, format!("unknown key {:?}", self.top_level()));
            return Err(problem.with_remedy(format!("use its current name, {current:?}")));
        }
        let path = self.path();
        for length in 0..path.len() {
            let table = &path[..length];
            if schema::keys_of(table).is_empty() {
                let problem = Problem::new(subject, format!("unknown key {:?}", self.to_string()));
                let remedy = format!("use {:?} as a whole", dotted(table));
                return Err(shorten(problem.with_remedy(remedy)));
            }
            if let Some(problem) = unknown_key(&subject, &path[..=length]) {
                return Err(shorten(problem));
            }
        }
        Ok(())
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
        let is_list = self.accepts(&Value::Array(Vec::new()));
        let plain = if is_list {
            split_list(unquoted)
        } else {
            Value::from(unquoted)
        };
        let Some(literal) = literal else {
            // The validation would quote the broken table, which may contain a password.
            if text.contains('{') && !self.accepts(&plain) {
                return refuse(
                    "the value is not TOML",
                    r#"quote its text, and all of it for the shell, as in '[{name="text",number=1}]'"#,
                );
            }
            return Ok(plain);
        };
        if !self.accepts(&literal) && self.accepts(&plain) {
            return Ok(plain);
        }
        Ok(literal)
    }

    fn accepts(&self, value: &Value) -> bool {
        schema::accepts(&self.path(), value)
    }

    fn path(&self) -> Vec<Step<'_>> {
        let names = self.tables.iter().chain([&self.name]);
        names.map(|name| Step::Key(name)).collect()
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
        f.write_str(&dotted(&self.path()))
    }
}
