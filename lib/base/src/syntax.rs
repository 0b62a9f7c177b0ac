//! Adds the offending character to a parser's error message. Text that was copied from a web page
//! often contains no-break spaces or curly quotes, which look correct in an editor.

use crate::escape::is_unsafe;

/// Appends the code point of the character at the byte offset `offset` to `message`, unless the
/// character is ASCII.
pub fn name_character(message: &str, text: &str, offset: usize) -> String {
    match text.get(offset..).and_then(|rest| rest.chars().next()) {
        Some(found) if !found.is_ascii() => format!("{message}, found U+{:04X}", u32::from(found)),
        _ => message.to_owned(),
    }
}

/// Describes a syntax error in the JSON `text`, with [`name_character`].
pub fn describe_json_error(error: &serde_json::Error, text: &str) -> String {
    name_character(&error.to_string(), text, json_error_offset(error, text))
}

/// The offset of the byte at which the JSON parser stopped.
pub fn json_error_offset(error: &serde_json::Error, text: &str) -> usize {
    // Lines and columns start at 1, and columns count bytes.
    let lines = text.split_inclusive('\n');
    let line_start: usize = lines
        .take(error.line().saturating_sub(1))
        .map(str::len)
        .sum();
    line_start + error.column().saturating_sub(1)
}

/// Whether a character outside ASCII looks like a space, or is not displayed at all.
pub fn is_invisible(character: char) -> bool {
    !character.is_ascii() && (character.is_whitespace() || is_unsafe(character))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json_message(text: &str) -> String {
        let error = serde_json::from_str::<serde_json::Value>(text).unwrap_err();
        describe_json_error(&error, text)
    }

    #[test]
    fn json_error_names_a_character_outside_ascii() {
        for text in [
            "\u{a0}{}",
            "{}\u{a0}",
            "{\r\n\u{a0}\"a\": 1}",
            "{\"é\": 1,\n\"é\":\u{a0}1}",
            "[1\u{a0}]",
        ] {
            let message = json_message(text);
            assert!(message.ends_with(", found U+00A0"), "{text}: {message}");
        }
        for text in ["", "{\"a\": \"\u{a0}\",}", "\"é"] {
            assert!(!json_message(text).contains("U+"), "{text}");
        }
    }
}
