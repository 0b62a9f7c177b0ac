//! Writes suggested policies as YAML, making sure that names and labels are never read as syntax.
//!
//! kubectl reads YAML 1.1, where `no`, `1e3` and `12:30` are not strings. We therefore quote every
//! string that is not an ordinary word.
//!
//! A suggestion contains the policies that would allow a namespace's recorded connections (flows).
//! Its `basis` says how long the nodes have been recording and how complete the records are.

use std::borrow::Cow;

use base::escape;
use flows::Suggestion;
use itertools::Itertools;
use serde_json::Value;

use super::PolicyKind;

/// These fields are written first, in this order. The rest follow, sorted by name.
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
/// Words that some YAML version reads as a boolean or null, or that some parsers read as a number.
const KEYWORDS: [&str; 12] = [
    "y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "infinity",
];
const COMMENT_COLUMNS: usize = 120;

/// Writes one document per policy, after a comment header that says what the policies are based on.
pub fn write(namespace: &str, suggestion: &Suggestion) -> serde_json::Result<String> {
    let mut lines = header(namespace, suggestion);
    for suggested in &suggestion.cluster_policies {
        let object = serde_json::to_value(&suggested.policy)?;
        lines.extend(document(PolicyKind::Cluster, &suggested.subject, object));
    }
    for suggested in &suggestion.policies {
        let object = serde_json::to_value(&suggested.policy)?;
        lines.extend(document(PolicyKind::Namespaced, &suggested.subject, object));
    }
    Ok(lines.join("\n"))
}

/// The comments at the top of the file: what was observed, and what is missing from the records.
fn header(namespace: &str, suggestion: &Suggestion) -> Vec<String> {
    let Suggestion {
        flows,
        notes,
        basis,
        ..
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
    for problem in &basis.problems {
        lines.push(comment(&format!("INCOMPLETE: {problem}")));
    }
    for gap in &basis.gaps {
        lines.push(comment(&format!("Gap: {gap}")));
    }
    for note in notes {
        lines.push(comment(&format!("Note: {note}")));
    }
    lines
}

/// The lines of one policy. `subject` describes its pods, and becomes a comment.
fn document(kind: PolicyKind, subject: &str, mut object: Value) -> Vec<String> {
    object["kind"] = kind.name().into();
    object["apiVersion"] = kind.api_version().into();
    let mut lines = vec!["---".to_owned(), comment(subject)];
    lines.extend(block(&object));
    lines
}

/// Formats `text` as a YAML comment, wrapping it if necessary.
fn comment(text: &str) -> String {
    let options = textwrap::Options::new(COMMENT_COLUMNS)
        .initial_indent("# ")
        .subsequent_indent("#   ")
        .break_words(false)
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::fill(&printable(text), options)
}

/// The lines of a value in YAML's block style, without indentation. Fields that are `null` are
/// omitted.
fn block(value: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    match value {
        Value::Object(fields) if !is_inline(value) => {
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
                for (index, line) in block(item).iter().enumerate() {
                    let indent = if index == 0 { "- " } else { "  " };
                    lines.push(format!("{indent}{line}"));
                }
            }
        }
        _ => lines.push(inline(value)),
    }
    lines
}

/// The position of a field in [`ORDER`]. All other fields share the rank after the last one.
fn rank(key: &str) -> usize {
    ORDER
        .iter()
        .position(|listed| *listed == key)
        .unwrap_or(ORDER.len())
}

/// Whether a value is written on one line: a scalar, a list of strings, or an empty object.
fn is_inline(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(Value::is_null),
        Value::Array(items) => items.iter().all(Value::is_string),
        _ => true,
    }
}

/// Formats a value that satisfies [`is_inline`].
fn inline(value: &Value) -> String {
    match value {
        Value::Object(_) => "{}".to_owned(),
        Value::Array(items) => format!("[{}]", items.iter().map(inline).join(", ")),
        Value::String(text) => scalar(text).into_owned(),
        other => other.to_string(),
    }
}

/// Formats `text` as a YAML scalar, quoting it unless it is an ordinary word.
fn scalar(text: &str) -> Cow<'_, str> {
    let starts_with_letter = text.starts_with(|first: char| first.is_ascii_alphabetic());
    let is_word = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
    let is_keyword = KEYWORDS
        .iter()
        .any(|keyword| keyword.eq_ignore_ascii_case(text));
    if starts_with_letter && is_word && !is_keyword {
        return text.into();
    }
    // A JSON string is also a valid YAML string.
    let quoted = Value::from(text).to_string();
    printable(&quoted).into()
}

/// Escapes control characters, and the characters that are line breaks in YAML 1.1 or that YAML
/// forbids.
fn printable(text: &str) -> String {
    let mut printable = escape(text).into_owned();
    for character in ['\u{2028}', '\u{2029}', '\u{feff}', '\u{fffe}', '\u{ffff}'] {
        let escaped = format!("\\u{:04x}", u32::from(character));
        printable = printable.replace(character, &escaped);
    }
    printable
}
