//! Turns TOML and serde errors into user-facing messages about the configuration. The messages
//! never show a secret.

use std::path::Path;
use std::{env, io};

use cni::files::{self, Lookalike};
use figment::error::{Actual, Kind};
use itertools::Itertools;
use serde_json::Value;

use super::new::EXAMPLE;
use crate::Problem;

/// The minimum similarity for suggesting a key, from 0 (nothing in common) to 1 (identical).
const MIN_SIMILARITY: f64 = 0.8;
/// The maximum length of a cause, in characters.
const MAX_LENGTH: usize = 240;
const SEE_EXAMPLE: &str =
    "`heddle config init --config example.toml` writes a file that describes all keys";

pub(super) fn unreadable(file: &Path, error: &io::Error) -> Problem {
    if files::is_missing(error) {
        return Problem::new(file.display(), "there is no such file").with_remedy(
            "create it with `heddle init`, `heddle join` or `heddle config init`, or pass the path with --config",
        );
    }
    let problem = Problem::new(file.display(), format!("cannot read it: {error}"));
    if error.kind() == io::ErrorKind::PermissionDenied {
        return problem.with_remedy("run this command as root, with sudo");
    }
    problem
}

/// A syntax error with its line number and key. Does not show the line.
pub(super) fn syntax_error(error: &toml::de::Error, text: &str, file: &Path) -> Problem {
    let (number, key) = locate(error, text);
    // Show the key only if it appears in the example configuration: any other text before an equals
    // sign may be a secret.
    let example = key.and_then(|key| Some((key, example(key)?)));
    if let Some(found) = pasted_character(error, text) {
        let key = example
            .map(|(key, _)| format!("\"{key}\": "))
            .unwrap_or_default();
        let cause = format!("line {number}: {key}this is not TOML, because it contains {found}");
        return Problem::new(file.display(), cause).with_remedy(found.remedy);
    }
    if text
        .lines()
        .nth(number - 1)
        .is_some_and(|line| line.starts_with("```"))
    {
        let cause = format!("line {number}: this is not TOML, but the ``` of a code block");
        return Problem::new(file.display(), cause).with_remedy("delete the lines with ```");
    }
    let message = error.message().lines().join(", ");
    let Some((key, example)) = example else {
        let cause = format!("line {number}: this is not TOML ({message})");
        return Problem::new(file.display(), cause).with_remedy(SEE_EXAMPLE);
    };
    let cause = format!("line {number}: \"{key}\": this is not TOML ({message})");
    let remedy =
        format!("write each key once, and text and addresses in straight quotes, as in {example}");
    Problem::new(file.display(), cause).with_remedy(remedy)
}

/// The error's line number, and the text before the equals sign on that line.
pub fn locate<'a>(error: &toml::de::Error, text: &'a str) -> (usize, Option<&'a str>) {
    let before = error.span().and_then(|span| text.get(..span.start));
    let index = before.map_or(0, |before| before.matches('\n').count());
    let key = text
        .lines()
        .nth(index)
        .and_then(|line| line.split_once('='));
    (index + 1, key.map(|(key, _)| key.trim()))
}

/// Finds a character on the error's line that merely looks like a valid one. Comments are skipped,
/// since they may contain anything.
pub fn pasted_character(error: &toml::de::Error, text: &str) -> Option<Lookalike> {
    let (number, _) = locate(error, text);
    let line = text.lines().nth(number - 1)?;
    Lookalike::find(line.split('#').next()?)
}

/// Explains a value of the wrong type, or an unknown or missing key. `values` holds the merged
/// values from all sources, and `top_level` lists the keys that belong outside any table.
pub(super) fn value_error(
    error: &figment::Error,
    values: &Value,
    top_level: &[&str],
    file: &Path,
) -> Problem {
    // The path of the error consists of keys and of indexes into lists.
    let is_index = |part: &str| part.parse::<usize>().is_ok();
    let keys = error
        .path
        .iter()
        .map(String::as_str)
        .filter(|part| !is_index(part))
        .collect_vec();
    let source = source_of(&keys, file);
    match &error.kind {
        Kind::UnknownField(key, known) => {
            let cause = unknown_key_cause(key, &keys);
            Problem::new(source, cause).with_remedy(unknown_key_remedy(key, known, top_level))
        }
        Kind::MissingField(key) => {
            let path = keys.join(".");
            Problem::new(source, format!("\"{path}.{key}\" is missing"))
                .with_remedy(for_example(key))
        }
        kind => {
            let value = values.pointer(&format!("/{}", error.path.join("/")));
            invalid_value(source, &keys, value, kind)
        }
    }
}

/// The source of the value at path `keys`: the top-level key's environment variable if it is set,
/// otherwise the file.
fn source_of(keys: &[&str], file: &Path) -> String {
    keys.first()
        .map(|key| format!("HEDDLE_{}", key.to_uppercase()))
        .filter(|variable| env::var_os(variable).is_some())
        .unwrap_or_else(|| file.display().to_string())
}

/// Names an unknown key and its table. `keys` is the path of the table, and may end with the key
/// itself.
fn unknown_key_cause(key: &str, keys: &[&str]) -> String {
    let table = keys.strip_suffix(&[key]).unwrap_or(keys).join(".");
    if table.is_empty() {
        format!("unknown key {key:?}")
    } else {
        format!("unknown key {key:?} in \"{table}\"")
    }
}

/// `known` are the keys of the table that has the unknown `key`.
fn unknown_key_remedy(key: &str, known: &[&str], top_level: &[&str]) -> String {
    if top_level.contains(&key) {
        return "move it above the first [table] of the file".to_owned();
    }
    match most_similar(key, known) {
        Some(similar) => format!("did you mean \"{similar}\"?"),
        None => SEE_EXAMPLE.to_owned(),
    }
}

/// The problem for the invalid `value` at the path `keys`. Quotes the value, unless it is a secret.
fn invalid_value(source: String, keys: &[&str], value: Option<&Value>, kind: &Kind) -> Problem {
    let path = keys.join(".");
    let key = keys.last().copied().unwrap_or_default();
    let is_secret = key == "keys" || key.ends_with("password");
    let shown = match value {
        Some(Value::Object(_)) => "a table".to_owned(),
        Some(Value::Array(_)) => "a list".to_owned(),
        Some(value) if !is_secret => value.to_string(),
        _ => "the value".to_owned(),
    };
    if let Some(found) = Lookalike::find(&shown) {
        return Problem::new(source, format!("\"{path}\": {shown} contains {found}"))
            .with_remedy("type the value again, without that character");
    }
    match kind {
        // Messages from Heddle's own types already quote the value and include a remedy.
        Kind::Message(message) if message.contains(&shown) => {
            Problem::new(source, format!("\"{path}\": {message}"))
        }
        _ => Problem::new(source, format!("\"{path}\": {shown} is not valid here"))
            .with_remedy(invalid_value_remedy(kind, &path, key)),
    }
}

/// What to write instead of the invalid value at `path`, whose last part is `key`.
fn invalid_value_remedy(kind: &Kind, path: &str, key: &str) -> String {
    const FORMER_ROUTING_VALUES: [&str; 2] = ["never", "always"];
    const LISTS_OF_TABLES: [&str; 2] = ["bgp.peers", "load_balancer.pools"];
    match kind {
        Kind::UnknownVariant(_, known) => {
            let current = known
                .iter()
                .filter(|value| !FORMER_ROUTING_VALUES.contains(value));
            format!(
                "write one of {}",
                current.map(|value| format!("{value:?}")).join(", ")
            )
        }
        Kind::InvalidType(Actual::Map, _) if LISTS_OF_TABLES.contains(&path) => {
            format!("write [[{path}]], with two brackets")
        }
        Kind::InvalidType(_, expected) | Kind::InvalidValue(_, expected) => {
            match (plain_type(expected), example(key)) {
                (Some(plain), Some(example)) => format!("write {plain}, as in {example}"),
                (Some(plain), None) => format!("write {plain}"),
                (None, _) => format!("write {expected}"),
            }
        }
        _ => for_example(key),
    }
}

/// Translates serde's name for a type into a description that users understand.
pub fn plain_type(expected: &str) -> Option<&'static str> {
    Some(match expected {
        "u8" => "a whole number from 0 to 255, without quotes",
        "u16" => "a whole number from 0 to 65535, without quotes",
        "u32" => "a whole number from 0 to 4294967295, without quotes",
        "u64" => "a whole number that is not negative, without quotes",
        "a boolean" => "true or false, without quotes",
        "a sequence" => "a list in brackets",
        "a string" | "path string" => "text in quotes",
        "socket address" => "an address and a port in quotes",
        "IP address" | "IPv4 address" => "an address in quotes",
        _ if expected.starts_with("enum ") => "one name in quotes",
        _ if expected.starts_with("struct ") || expected == "a map" => "a table",
        _ => return None,
    })
}

/// Shortens a cause that quotes a very long value.
pub fn shorten(mut problem: Problem) -> Problem {
    let length = problem.cause.chars().count();
    if length > MAX_LENGTH {
        let start: String = problem.cause.chars().take(MAX_LENGTH / 4).collect();
        let end: String = problem
            .cause
            .chars()
            .skip(length - MAX_LENGTH / 4)
            .collect();
        problem.cause = format!("{start}…{end}");
    }
    problem
}

/// A remedy that shows an example of the key, or else points to the example configuration.
fn for_example(key: &str) -> String {
    example(key).map_or_else(
        || SEE_EXAMPLE.to_owned(),
        |line| format!("write it as in {line}"),
    )
}

/// The line in `conf/heddle.toml` that sets this key. `keys` and some lists of ranges get a
/// hard-coded example instead.
fn example(key: &str) -> Option<String> {
    match key {
        "masquerade_exclude" | "direct_access" | "ranges" => {
            return Some(format!("{key} = [\"192.168.0.0/16\"]"));
        }
        "keys" => return Some("keys = [\"SECRET\"]".to_owned()),
        _ => {}
    }
    // The example shows most keys as comments.
    let mut lines = EXAMPLE.lines().map(|line| line.trim_start_matches('#'));
    let line = lines.find(|line| line.split_once(" = ").is_some_and(|(name, _)| name == key));
    line.map(str::to_owned)
}

/// The known key that a mistyped one most resembles, if it is similar enough.
fn most_similar<'a>(key: &str, known: &[&'a str]) -> Option<&'a str> {
    let key = key.to_lowercase();
    let (similarity, best) = known
        .iter()
        .map(|known| (strsim::jaro_winkler(&key, known), *known))
        .max_by(|(one, _), (other, _)| one.total_cmp(other))?;
    (similarity >= MIN_SIMILARITY).then_some(best)
}
