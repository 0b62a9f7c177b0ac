//! Error messages for a configuration file that is unreadable, has a syntax error, or has a value
//! of the wrong type. They extend the `toml` crate's message with the line number, the key and an
//! example. They never quote a line of the file, since it may contain a secret.

use std::io;
use std::path::Path;

use base::syntax::name_character;
use cni::files;
use itertools::Itertools;
use serde::Deserialize;
use serde_json::Value;
use toml::Table;
use toml::de::{Deserializer, Error};

use super::new::EXAMPLE;
use super::schema::{self, Step};
use super::validate::MIN_SECRET_LENGTH;
use crate::Problem;
use crate::toml_limits::TomlLimits;

const LIMITS: TomlLimits = TomlLimits {
    tables: 10_000,
    values: 100_000,
    tokens: 400_000,
};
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

pub(super) fn check_size(text: &str, file: &Path) -> Result<(), Problem> {
    LIMITS.check(text).map_err(|error| unreadable(file, &error))
}

pub(super) fn parse_toml(text: &str, file: &Path) -> Result<Table, Problem> {
    let document = Deserializer::parse(text).map_err(|error| syntax_error(&error, text, file))?;
    // The only possible error here is a number that is too large. The `toml` crate's message would
    // quote the number, which may be a secret, so use our own message.
    Table::deserialize(document)
        .map_err(|error| not_toml("the number is too large", &error, text, file))
}

pub(super) fn syntax_error(error: &Error, text: &str, file: &Path) -> Problem {
    let offset = error.span().map_or(text.len(), |span| span.start);
    let message = name_character(error.message(), text, offset);
    not_toml(&message, error, text, file)
}

fn not_toml(message: &str, error: &Error, text: &str, file: &Path) -> Problem {
    let (number, key) = locate(error, text);
    // Show the key only if it appears in the example configuration: any other text before an equals
    // sign may be a secret.
    let Some((key, example)) = key.and_then(|key| Some((key, example(key)?))) else {
        let cause = format!("line {number}: this is not TOML ({message})");
        return Problem::new(file.display(), cause).with_remedy(SEE_EXAMPLE);
    };
    let cause = format!("line {number}: \"{key}\": this is not TOML ({message})");
    let remedy =
        format!("write each key once, and text and addresses in straight quotes, as in {example}");
    Problem::new(file.display(), cause).with_remedy(remedy)
}

/// The error's line number, and the text before the equals sign on that line.
pub fn locate<'a>(error: &Error, text: &'a str) -> (usize, Option<&'a str>) {
    let before = error.span().and_then(|span| text.get(..span.start));
    let index = before.map_or(0, |before| before.matches('\n').count());
    let key = text
        .lines()
        .nth(index)
        .and_then(|line| line.split_once('='));
    (index + 1, key.map(|(key, _)| key.trim()))
}

/// Where a value comes from.
#[derive(Clone, Copy)]
pub(super) enum Origin<'a> {
    File { file: &'a Path, text: &'a str },
    Variable(&'a str),
}

/// Describes an unknown key, a missing key or an invalid value at `path`. `written` is the whole
/// configuration, as the operator wrote it.
pub(super) fn value_error(
    error: &Error,
    path: &[Step],
    written: &Value,
    origin: Origin,
) -> Problem {
    let subject = match origin {
        Origin::File { file, text } => {
            format!("{}: line {}", file.display(), locate(error, text).0)
        }
        Origin::Variable(name) => name.to_owned(),
    };
    if let Some(problem) = unknown_key(&subject, path) {
        return problem;
    }
    let value = path.iter().fold(written, |value, step| match step {
        Step::Key(key) => &value[key],
        Step::Index(index) => &value[index],
    });
    let key = dotted(path);
    let is_scalar = !value.is_object() && !value.is_array();
    let is_secret = is_scalar && schema::has_secret(path);
    let cause = match path.last() {
        _ if is_secret => format!("\"{key}\" has a value of the wrong type"),
        _ if !is_scalar => format!("\"{key}\""),
        Some(Step::Index(_)) => format!("\"{key}\" cannot contain {value}"),
        _ => format!("\"{key}\" cannot be {value}"),
    };
    // For a numeric setting, serde's message would only name a Rust type, so state the range.
    if let Some(maximum) = schema::maximum(path) {
        let remedy = format!("write a whole number from 0 to {maximum}, without quotes");
        return Problem::new(subject, printable(&cause)).with_remedy(remedy);
    }
    // serde's message quotes scalar values, so omit the message if the value is a secret. Tables
    // and lists are safe, because serde does not quote their contents.
    let cause = if is_secret {
        cause
    } else {
        format!("{cause}: {}", error.message())
    };
    // If a required key is missing from a table, give no example, because the example would only
    // show the table's header.
    let is_incomplete = value.is_object() && !schema::keys_of(path).is_empty();
    let example = example(&key).filter(|_| !is_incomplete);
    Problem {
        subject,
        cause: printable(&cause),
        remedy: example.map(|line| format!("a valid example is {line}")),
    }
}

/// Returns a problem if the last step of `path` is not a known key of the enclosing table.
pub(super) fn unknown_key(subject: &str, path: &[Step]) -> Option<Problem> {
    let (Step::Key(key), table) = path.split_last()? else {
        return None;
    };
    let known = schema::keys_of(table);
    if known.is_empty() || known.contains(key) {
        return None;
    }
    let similar = most_similar(key, &known);
    let is_top_level = schema::keys_of(&[]).contains(key);
    let is_snake_case = key.contains('_') && !key.contains(|c: char| c.is_ascii_uppercase());
    let is_name = key.len() < MIN_SECRET_LENGTH || is_snake_case;
    let mut cause = if is_top_level || is_name || similar.is_some() {
        format!("unknown key {key:?}")
    } else {
        "unknown key (not shown, as it may be a secret)".to_owned()
    };
    if !table.is_empty() {
        cause = format!("{cause} in \"{}\"", dotted(table));
    }
    let remedy = match similar {
        _ if is_top_level => "move it above the first [table] of the file".to_owned(),
        Some(similar) => format!("did you mean \"{similar}\"?"),
        None => SEE_EXAMPLE.to_owned(),
    };
    Some(Problem::new(subject, cause).with_remedy(remedy))
}

/// Joins the keys of a path with dots and omits the list indexes, as in `bgp.peers.asn`.
pub(super) fn dotted(path: &[Step]) -> String {
    let mut keys = path.iter().filter_map(|step| match step {
        Step::Key(key) => Some(key),
        Step::Index(_) => None,
    });
    keys.join(".")
}

/// Escapes control characters and invisible ones.
fn printable(text: &str) -> String {
    let escape = |character: char| match character {
        ' '..='~' => character.to_string(),
        _ => character.escape_debug().to_string(),
    };
    text.chars().map(escape).collect()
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

/// An example line for a dotted key, taken from `conf/heddle.toml`. Secrets and some lists of
/// ranges get a hard-coded example instead.
fn example(dotted: &str) -> Option<String> {
    let key = dotted.rsplit('.').next()?;
    match key {
        "masquerade_exclude" | "direct_access" | "ranges" => {
            return Some(format!("{key} = [\"192.168.0.0/16\"]"));
        }
        "keys" => return Some("keys = [\"SECRET\"]".to_owned()),
        "password" | "etcd_password" => return Some(format!("{key} = \"SECRET\"")),
        _ => {}
    }
    // The example file has most keys commented out, and lists a table's keys below its header.
    let mut lines = EXAMPLE.lines().map(|line| line.trim_start_matches('#'));
    if let Some((table, _)) = dotted.split_once('.') {
        lines.find(|line| *line == format!("[{table}]"))?;
    }
    let assignment = format!("{key} = ");
    let is_header = |line: &str| line.starts_with('[') && line.trim_matches(['[', ']']) == dotted;
    let line = lines.find(|line| line.starts_with(&assignment) || is_header(line));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_key_is_named_unless_it_looks_like_a_secret() {
        let is_named = |key| {
            let problem = unknown_key("heddle.toml", &[Step::Key(key)]).unwrap();
            problem.cause.contains(key)
        };
        for key in ["ipv6", "MTU", "enable_ipv6", "kube_proxy_replacement"] {
            assert!(is_named(key), "{key}");
        }
        for secret in ["0123456789abcdef0123", "Zq8_xW3kPz7LmB2vYt9Q"] {
            assert!(!is_named(secret), "{secret}");
        }
    }
}
