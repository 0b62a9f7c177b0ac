//! The `HEDDLE_<KEY>` environment variables, which override the configuration file. Their values
//! use TOML syntax, but strings need no quotes: `[10.0.0.0/8, fd00::/8]` is a list of two strings.

use std::env;
use std::ffi::OsString;

use toml::{Table, Value};

use super::{migration, schema};

pub(super) struct Variable {
    pub name: String,
    /// The top-level key that the variable sets.
    pub key: String,
    pub value: Value,
}

/// The environment variables that override a setting. Unknown `HEDDLE_` variables are ignored,
/// because Heddle's other binaries use the same prefix.
pub(super) fn variables() -> Vec<Variable> {
    env::vars_os().filter_map(Variable::new).collect()
}

impl Variable {
    pub fn new((name, text): (OsString, OsString)) -> Option<Self> {
        let name = name.into_string().ok()?;
        let lowercase = name.to_ascii_lowercase();
        let key = migration::current_key(lowercase.strip_prefix("heddle_")?);
        if !schema::keys_of(&[]).contains(&key) {
            return None;
        }
        Some(Self {
            value: migration::current_value(key, &parse(&text.to_string_lossy())),
            key: key.to_owned(),
            name,
        })
    }
}

fn parse(text: &str) -> Value {
    let text = text.trim();
    let value = match text.chars().next() {
        Some('"') => text.parse().ok(),
        Some('[') => text.parse().ok().or_else(|| parse_list(text)),
        Some('{') => text.parse().ok().or_else(|| parse_table(text)),
        // Treat anything but an integer or a boolean as a string. A TOML parser would read a name
        // such as 1e3 or 2030-01-01 as a float or a date.
        _ => match text.parse() {
            Ok(number) => Some(Value::Integer(number)),
            Err(_) => text.parse().ok().map(Value::Boolean),
        },
    };
    value.unwrap_or_else(|| text.into())
}

fn parse_list(text: &str) -> Option<Value> {
    let items = items(text.strip_prefix('[')?.strip_suffix(']')?);
    Some(Value::Array(items.map(parse).collect()))
}

fn parse_table(text: &str) -> Option<Value> {
    let mut table = Table::new();
    for item in items(text.strip_prefix('{')?.strip_suffix('}')?) {
        let (key, value) = item.split_once('=')?;
        table.insert(key.trim().trim_matches('"').to_owned(), parse(value));
    }
    Some(table.into())
}

/// Splits `text` at each comma that is not inside double quotes, brackets or braces.
fn items(text: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0;
    let mut is_quoted = false;
    let mut is_escaped = false;
    let items = text.split_terminator(move |character| {
        match character {
            '"' if !is_escaped => is_quoted = !is_quoted,
            '[' | '{' if !is_quoted => depth += 1,
            ']' | '}' if !is_quoted => depth -= 1,
            _ => {}
        }
        is_escaped = character == '\\' && !is_escaped;
        character == ',' && depth == 0 && !is_quoted
    });
    items.filter(|item| !item.trim().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_needs_no_quotes() {
        for (text, toml) in [
            (" 07\n", "7"),
            ("true", "true"),
            ("", "''"),
            ("\"7\"", "'7'"),
            ("1e3", "'1e3'"),
            ("a,b", "'a,b'"),
            ("{a}", "'{a}'"),
            ("[::1]:9946", "'[::1]:9946'"),
            ("[10.0.0.0/8, fd00::/8,]", "['10.0.0.0/8', 'fd00::/8']"),
            (r#"[a, "b\",]"]"#, r#"['a', 'b",]']"#),
            (
                "{asn=1, peers=[{address=192.0.2.1, asn=2}]}",
                "{asn = 1, peers = [{address = '192.0.2.1', asn = 2}]}",
            ),
        ] {
            assert_eq!(parse(text), toml.parse().unwrap(), "{text}");
        }
    }

    #[test]
    fn only_variables_of_settings_count() {
        let setting = |name: &str| {
            let variable = Variable::new((name.into(), "never".into()))?;
            Some(format!("{} = {}", variable.key, variable.value))
        };
        assert_eq!(setting("heddle_Bridge").unwrap(), "bridge = \"never\"");
        assert_eq!(
            setting("HEDDLE_DIRECT_ROUTING").unwrap(),
            "routing = \"vxlan\""
        );
        assert_eq!(setting("HEDDLE_LOG"), None);
        assert_eq!(setting("BRIDGE"), None);
    }
}
