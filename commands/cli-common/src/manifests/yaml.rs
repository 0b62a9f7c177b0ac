//! Writes suggested policies as YAML in which names and labels are always data.
//!
//! kubectl reads YAML 1.1, where `no`, `1e3` and `12:30` are not texts. A text is therefore quoted unless it is an ordinary word.

use std::borrow::Cow;

use base::escape;
use flows::Suggestion;
use itertools::Itertools;
use serde_json::Value;

use super::{NAMESPACED, OF_CLUSTER};

/// The fields that precede the others, which are sorted by name.
const ORDER: [&str; 16] = [
    "apiVersion",
    "kind",
    "metadata",
    "tier",
    "priority",
    "subject",
    "action",
    "namespaceSelector",
    "podSelector",
    "policyTypes",
    "ingress",
    "matchLabels",
    "from",
    "to",
    "protocol",
    "port",
];
/// Booleans and null in any version of YAML, and what some parsers take for a number.
const KEYWORDS: [&str; 12] = [
    "y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "infinity",
];
const COMMENT_COLUMNS: usize = 120;

/// One document for each policy, after comments that state what they are based on.
///
/// # Errors
/// If a policy cannot be represented as JSON.
pub fn write(namespace: &str, suggestion: &Suggestion) -> serde_json::Result<String> {
    let Suggestion {
        cluster_policies,
        policies,
        flows,
        notes,
        basis,
    } = suggestion;
    let period = basis.period();
    let mut lines = vec![
        comment(&format!(
            "Suggested by heddle policy suggest for the namespace {namespace}."
        )),
        comment(&format!(
            "Observed {period}; allowed flows: {flows}. Connections that are neither open nor of this period will be refused."
        )),
    ];
    for (label, texts) in [
        ("INCOMPLETE", &basis.problems),
        ("Gap", &basis.gaps),
        ("Note", notes),
    ] {
        lines.extend(
            texts
                .iter()
                .map(|text| comment(&format!("{label}: {text}"))),
        );
    }
    let of_cluster = cluster_policies
        .iter()
        .map(|one| (OF_CLUSTER, &one.subject, serde_json::to_value(&one.policy)));
    let namespaced = policies
        .iter()
        .map(|one| (NAMESPACED, &one.subject, serde_json::to_value(&one.policy)));
    for ((kind, version), subject, object) in of_cluster.chain(namespaced) {
        let mut object = object?;
        (object["kind"], object["apiVersion"]) = (kind.into(), version.into());
        lines.extend(["---".to_owned(), comment(subject)]);
        lines.extend(block(&object));
    }
    Ok(lines.join("\n"))
}

fn comment(text: &str) -> String {
    let options = textwrap::Options::new(COMMENT_COLUMNS)
        .initial_indent("# ")
        .subsequent_indent("#   ")
        .break_words(false)
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::fill(&printable(text), options)
}

/// The lines of a value, without indentation.
fn block(value: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    match value {
        Value::Object(fields) if !is_inline(value) => {
            let rank = |key: &str| {
                ORDER
                    .iter()
                    .position(|first| *first == key)
                    .unwrap_or(ORDER.len())
            };
            let fields = fields.iter().filter(|(_, value)| !value.is_null());
            for (key, value) in fields.sorted_by_key(|(key, _)| (rank(key), *key)) {
                if is_inline(value) {
                    lines.push(format!("{}: {}", scalar(key), inline(value)));
                } else {
                    lines.push(format!("{}:", scalar(key)));
                    lines.extend(block(value).iter().map(|line| format!("  {line}")));
                }
            }
        }
        Value::Array(items) if !is_inline(value) => {
            for item in items {
                let indents = ["- "].into_iter().chain(std::iter::repeat("  "));
                lines.extend(
                    indents
                        .zip(block(item))
                        .map(|(indent, line)| format!("{indent}{line}")),
                );
            }
        }
        _ => lines.push(inline(value)),
    }
    lines
}

/// Scalars, lists of texts, and empty objects.
fn is_inline(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(Value::is_null),
        Value::Array(items) => items.iter().all(Value::is_string),
        _ => true,
    }
}

fn inline(value: &Value) -> String {
    match value {
        Value::Object(_) => "{}".to_owned(),
        Value::Array(items) => format!("[{}]", items.iter().map(inline).join(", ")),
        Value::String(text) => scalar(text).into_owned(),
        other => other.to_string(),
    }
}

fn scalar(text: &str) -> Cow<'_, str> {
    let is_plain = text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte))
        && !KEYWORDS
            .iter()
            .any(|keyword| keyword.eq_ignore_ascii_case(text));
    if is_plain {
        return text.into();
    }
    // A string of JSON is one of YAML.
    printable(&Value::from(text).to_string()).into()
}

/// Also without the characters that are line breaks in YAML 1.1, or that YAML forbids.
fn printable(text: &str) -> String {
    let special = ['\u{2028}', '\u{2029}', '\u{feff}', '\u{fffe}', '\u{ffff}'];
    special
        .into_iter()
        .fold(escape(text).into_owned(), |text, character| {
            text.replace(character, &format!("\\u{:04x}", u32::from(character)))
        })
}
