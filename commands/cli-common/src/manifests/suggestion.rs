//! Writes suggested policies as commented YAML.
//!
//! A suggestion contains the policies that would allow a namespace's recorded connections (flows).
//! The suggestion's `basis` says how long the nodes have been recording, and how complete the
//! records are.

use base::escape;
use flows::Suggestion;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_saphyr::FlowSeq;

use super::{PolicyKind, remove_nulls};
use crate::output::Result;

const COMMENT_COLUMNS: usize = 120;

/// Writes one document per policy, after a comment header that says what the policies are based on.
pub fn write(namespace: &str, suggestion: &Suggestion) -> Result<String> {
    let mut parts = header(namespace, suggestion);
    for suggested in &suggestion.cluster_policies {
        parts.push(document(
            PolicyKind::Cluster,
            &suggested.subject,
            &suggested.policy,
        )?);
    }
    for suggested in &suggestion.policies {
        parts.push(document(
            PolicyKind::Namespaced,
            &suggested.subject,
            &suggested.policy,
        )?);
    }
    Ok(parts.join("\n"))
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

/// Formats one policy. `subject` describes its pods, and becomes a comment.
fn document(kind: PolicyKind, subject: &str, policy: &impl Serialize) -> Result<String> {
    let mut object = serde_json::to_value(policy)?;
    object["kind"] = kind.name().into();
    object["apiVersion"] = kind.api_version().into();
    remove_nulls(&mut object);
    // Avoid block scalars: their final line break is part of the value, and we trim the output's
    // trailing line breaks below.
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    let yaml = serde_saphyr::to_string_with_options(&Styled(&object), options)?;
    Ok(format!(
        "---\n{}\n{}",
        comment(subject),
        yaml.trim_end_matches('\n')
    ))
}

/// Serializes a value so that each `domainNames` key and its list are on one line, as in the
/// manual. A `grep` for the key then shows the names too.
struct Styled<'a>(&'a Value);

impl Serialize for Styled<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(items) => serializer.collect_seq(items.iter().map(Styled)),
            Value::Object(fields) => {
                let mut map = serializer.serialize_map(Some(fields.len()))?;
                for (key, value) in fields {
                    if key == "domainNames" {
                        map.serialize_entry(key, &FlowSeq(value))?;
                    } else {
                        map.serialize_entry(key, &Styled(value))?;
                    }
                }
                map.end()
            }
            scalar => scalar.serialize(serializer),
        }
    }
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

/// Escapes the characters that must not appear in a YAML comment: control characters, the Unicode
/// line breaks of YAML 1.1, and the code points that YAML forbids.
fn printable(text: &str) -> String {
    let mut printable = escape(text).into_owned();
    for character in ['\u{2028}', '\u{2029}', '\u{feff}', '\u{fffe}', '\u{ffff}'] {
        let escaped = format!("\\u{:04x}", u32::from(character));
        printable = printable.replace(character, &escaped);
    }
    printable
}
