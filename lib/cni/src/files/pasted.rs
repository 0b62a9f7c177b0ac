//! Detects characters that sneak into text pasted from web pages, chats and word processors.

use std::fmt;

/// A character that is invisible, or looks like an ASCII character. It is displayed with its name
/// and code point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lookalike {
    character: char,
    name: &'static str,
    /// What to write in its place.
    pub remedy: &'static str,
}

impl Lookalike {
    /// Finds the first lookalike in `text`.
    pub fn find(text: &str) -> Option<Self> {
        text.chars().find_map(Self::of)
    }

    /// Classifies a character; `None` if it is not a lookalike.
    pub fn of(character: char) -> Option<Self> {
        const SPACE: &str = "replace it by an ordinary space";
        let (name, remedy) = match character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", SPACE),
            '\u{ad}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{2069}'
            | '\u{feff}' => ("an invisible character", "delete it"),
            '\u{2018}'..='\u{201f}' | '«' | '»' => {
                ("a typographic quote", "write straight quotes (\")")
            }
            '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "write a hyphen (-)"),
            '\u{ff01}'..='\u{ff5e}' => ("a full-width character", "write its ASCII form"),
            _ if character.is_whitespace() && !character.is_ascii() => {
                ("a typographic space", SPACE)
            }
            _ => return None,
        };
        Some(Self {
            character,
            name,
            remedy,
        })
    }
}

impl fmt::Display for Lookalike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (U+{:04X})", self.name, u32::from(self.character))
    }
}

/// Returns the JSON parser's error message, plus an explanation if the parser stopped at a comment
/// or on a line with a [`Lookalike`].
pub fn explain_json_error(json: &[u8], error: &serde_json::Error) -> String {
    // Column 0 stands for the line break at the end of the previous line.
    let number = if error.column() == 0 {
        error.line().saturating_sub(1)
    } else {
        error.line()
    };
    let mut lines = json.split(|byte| *byte == b'\n');
    let line = lines.nth(number.saturating_sub(1)).unwrap_or_default();
    // Columns are counted in bytes, starting at 1.
    let rest = line
        .get(error.column().saturating_sub(1)..)
        .unwrap_or_default();
    if rest.starts_with(b"//") || rest.starts_with(b"/*") || rest.starts_with(b"#") {
        return format!("{error}: JSON has no comments: remove the comment");
    }
    match Lookalike::find(&String::from_utf8_lossy(line)) {
        Some(found) => format!("{error}: the line contains {found}: {}", found.remedy),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explained(json: &str) -> String {
        let error = serde_json::from_str::<serde_json::Value>(json).unwrap_err();
        explain_json_error(json.as_bytes(), &error)
    }

    #[test]
    fn the_character_that_breaks_json_is_named() {
        for (json, cause) in [
            ("{\n\u{a0} \"name\": \"a\"}", "a no-break space (U+00A0)"),
            ("{\"name\": “a”}", "a typographic quote (U+201C)"),
            (
                "{\"name\": \"a”,\n\"b\": 1}",
                "a typographic quote (U+201D)",
            ),
            ("{\"mtu\":\u{200b}1}", "an invisible character (U+200B)"),
            ("{\n  // mine\n}", "JSON has no comments"),
            ("{\"mtu\": 1 # mine\n}", "JSON has no comments"),
        ] {
            let message = explained(json);
            assert!(message.contains(cause), "{json}: {message}");
        }
    }

    #[test]
    fn other_errors_keep_their_message() {
        assert_eq!(
            explained("{\"größe\": }"),
            "expected value at line 1 column 13"
        );
    }
}
