//! The errors of the TOML parser and of serde, in the words of the configuration. They never show a secret.

use std::path::Path;
use std::{env, io};

use cni::files::{self, Lookalike};
use figment::error::{Actual, Kind};
use itertools::Itertools;
use serde_json::Value;

use super::new::EXAMPLE;
use crate::Problem;

/// Of a suggested key: 1 for an equal one, 0 for one that has nothing in common.
const MIN_SIMILARITY: f64 = 0.8;
/// Of a cause, in characters.
const MAX_LENGTH: usize = 240;
const SEE_EXAMPLE: &str =
    "`heddle config init --config example.toml` writes a file that describes all keys";

/// Why the configuration file cannot be read.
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
    let (cause, remedy) = match example {
        Some((key, example)) => (
            format!("line {number}: \"{key}\": this is not TOML ({message})"),
            format!(
                "write each key once, and text and addresses in straight quotes, as in {example}"
            ),
        ),
        None => (
            format!("line {number}: this is not TOML ({message})"),
            SEE_EXAMPLE.to_owned(),
        ),
    };
    Problem::new(file.display(), cause).with_remedy(remedy)
}

/// The number of the line with the error, and the text before the equals sign in that line.
pub fn locate<'a>(error: &toml::de::Error, text: &'a str) -> (usize, Option<&'a str>) {
    let before = error.span().and_then(|span| text.get(..span.start));
    let index = before.map_or(0, |before| before.matches('\n').count());
    let key = text
        .lines()
        .nth(index)
        .and_then(|line| line.split_once('='));
    (index + 1, key.map(|(key, _)| key.trim()))
}

/// A character in the line with the error that looks like a valid one. Comments may contain any character.
pub fn pasted_character(error: &toml::de::Error, text: &str) -> Option<Lookalike> {
    let (number, _) = locate(error, text);
    let line = text.lines().nth(number - 1)?;
    Lookalike::find(line.split('#').next()?)
}

/// A value of the wrong type, or an unknown or missing key. `values` are those of all sources, and `top_level` the keys of the file.
pub(super) fn value_error(
    error: &figment::Error,
    values: &Value,
    top_level: &[&str],
    file: &Path,
) -> Problem {
    let is_key = |part: &&String| part.parse::<usize>().is_err();
    let keys = error
        .path
        .iter()
        .filter(is_key)
        .map(String::as_str)
        .collect_vec();
    let variable = keys
        .first()
        .map(|key| format!("HEDDLE_{}", key.to_uppercase()));
    let source = variable.filter(|name| env::var_os(name).is_some());
    let problem = |cause: String| {
        Problem::new(
            source.clone().unwrap_or_else(|| file.display().to_string()),
            cause,
        )
    };
    let (path, last) = (keys.join("."), keys.last().copied().unwrap_or_default());
    let remedy = match &error.kind {
        Kind::UnknownField(key, known) => {
            let table = keys
                .strip_suffix(&[key.as_str()])
                .unwrap_or(&keys)
                .join(".");
            let place = if table.is_empty() {
                table
            } else {
                format!(" in \"{table}\"")
            };
            let remedy = match most_similar(key, known) {
                _ if top_level.contains(&key.as_str()) => {
                    "move it above the first [table] of the file".to_owned()
                }
                Some(known) => format!("did you mean \"{known}\"?"),
                None => SEE_EXAMPLE.to_owned(),
            };
            return problem(format!("unknown key {key:?}{place}")).with_remedy(remedy);
        }
        Kind::MissingField(key) => {
            return problem(format!("\"{path}.{key}\" is missing")).with_remedy(for_example(key));
        }
        Kind::UnknownVariant(_, known) => {
            let known = known
                .iter()
                .filter(|value| !["never", "always"].contains(value));
            format!(
                "write one of {}",
                known.map(|value| format!("{value:?}")).join(", ")
            )
        }
        Kind::InvalidType(Actual::Map, _)
            if ["bgp.peers", "load_balancer.pools"].contains(&path.as_str()) =>
        {
            format!("write [[{path}]], with two brackets")
        }
        Kind::InvalidType(_, expected) | Kind::InvalidValue(_, expected) => {
            match (plain_type(expected), example(last)) {
                (Some(plain), Some(example)) => format!("write {plain}, as in {example}"),
                (Some(plain), None) => format!("write {plain}"),
                (None, _) => format!("write {expected}"),
            }
        }
        _ => for_example(last),
    };
    let value = values.pointer(&format!("/{}", error.path.join("/")));
    let is_secret = last == "keys" || last.ends_with("password");
    let shown = match value {
        Some(Value::Object(_)) => "a table".to_owned(),
        Some(Value::Array(_)) => "a list".to_owned(),
        Some(value) if !is_secret => value.to_string(),
        _ => "the value".to_owned(),
    };
    if let Some(found) = Lookalike::find(&shown) {
        return problem(format!("\"{path}\": {shown} contains {found}"))
            .with_remedy("type the value again, without that character");
    }
    match &error.kind {
        // The messages of Heddle's own types quote the value, and have a remedy.
        Kind::Message(message) if message.contains(&shown) => {
            problem(format!("\"{path}\": {message}"))
        }
        _ => problem(format!("\"{path}\": {shown} is not valid here")).with_remedy(remedy),
    }
}

/// What serde calls a type, as a user writes it.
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

fn for_example(key: &str) -> String {
    example(key).map_or_else(
        || SEE_EXAMPLE.to_owned(),
        |line| format!("write it as in {line}"),
    )
}

/// The line of `conf/heddle.toml` with this key; for a list of ranges that is empty there, another example.
fn example(key: &str) -> Option<String> {
    match key {
        "masquerade_exclude" | "ranges" => return Some(format!("{key} = [\"192.168.0.0/16\"]")),
        "keys" => return Some("keys = [\"SECRET\"]".to_owned()),
        _ => {}
    }
    let mut lines = EXAMPLE.lines().map(|line| line.trim_start_matches('#'));
    let line = lines.find(|line| line.split_once(" = ").is_some_and(|(name, _)| name == key));
    line.map(str::to_owned)
}

fn most_similar<'a>(key: &str, known: &[&'a str]) -> Option<&'a str> {
    let key = key.to_lowercase();
    let similarities = known
        .iter()
        .map(|known| (strsim::jaro_winkler(&key, known), *known));
    let most = similarities.max_by(|one, other| one.0.total_cmp(&other.0));
    most.filter(|(similarity, _)| *similarity >= MIN_SIMILARITY)
        .map(|(_, known)| known)
}
