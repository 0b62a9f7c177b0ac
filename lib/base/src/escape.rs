//! Escapes untrusted text from pods, peers and files, so that it cannot control a terminal, forge a
//! log line or change the text direction.

use std::borrow::Cow;
use std::fmt::Write;

/// Replaces control characters and invisible formatting characters with `\uXXXX`.
///
/// Any text that may contain an externally supplied name, label or message goes through this
/// function before it reaches a terminal or the log. Inside a JSON string, the escaped text means
/// the same as `text`.
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unsafe) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        if is_unsafe(character) {
            // Four digits suffice: all unsafe characters are in the Basic Multilingual Plane.
            // Writing to a string cannot fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped.into()
}

/// Whether a character can control a terminal, is invisible, or changes the direction of text.
pub(crate) fn is_unsafe(character: char) -> bool {
    character.is_control()
        || matches!(character,
            // Zero width characters and direction marks.
            '\u{200b}'..='\u{200f}' | '\u{061c}' | '\u{feff}'
            // Line and paragraph separators; bidirectional embeddings and overrides (UAX #9).
            | '\u{2028}'..='\u{202e}'
            // Invisible operators and bidirectional isolates.
            | '\u{2060}'..='\u{206f}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_formatting_characters_are_escaped() {
        let text = "n1\u{1b}[2J\r\nBAD\u{9b}1m\u{202e}x\u{2069}\u{200b}";
        let escaped = "n1\\u001b[2J\\u000d\\u000aBAD\\u009b1m\\u202ex\\u2069\\u200b";
        assert_eq!(escape(text), escaped);
    }

    #[test]
    fn other_text_is_unchanged() {
        assert_eq!(escape("412µs → \"größer\" \\"), "412µs → \"größer\" \\");
    }

    #[test]
    fn escaped_json_has_the_same_meaning() {
        let text = "a\u{7f}b\u{202e}\n";
        let json = serde_json::to_string(text).unwrap();
        assert_ne!(escape(&json), json);
        let decoded: String = serde_json::from_str(&escape(&json)).unwrap();
        assert_eq!(decoded, text);
    }
}
