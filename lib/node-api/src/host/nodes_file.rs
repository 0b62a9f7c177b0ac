//! Reads the text of `nodes_file`, within limits that bound the memory needed to parse it.
//!
//! The `toml` crate builds the whole document before any field is checked, and has no limits. It
//! needs about 50 bytes per token, 200 per value and 1,000 per table, and in a dotted key, two
//! bytes are enough for a table.

use std::io::{self, ErrorKind};
use std::path::Path;

use cni::files::{self, Limit};
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

// A dual-stack node with both keys has 1 table, 10 values and 47 tokens, including whitespace.
const MAX_TABLES: usize = 40_000;
const MAX_VALUES: usize = 300_000;
const MAX_TOKENS: usize = 1_200_000;

/// # Errors
/// If the file cannot be read, is not text, or exceeds a limit.
pub fn read(path: &Path) -> io::Result<String> {
    let text = files::read_text_up_to(path, Limit::Nodes)?;
    check_limits(&text)?;
    Ok(text)
}

fn check_limits(text: &str) -> io::Result<()> {
    let (mut tables, mut values, mut tokens) = (0, 0, 0);
    let mut starts_line = true;
    for token in Source::new(text).lex() {
        tokens += 1;
        match token.kind() {
            TokenKind::Dot | TokenKind::LeftCurlyBracket => tables += 1,
            TokenKind::LeftSquareBracket if starts_line => tables += 1,
            TokenKind::Equals | TokenKind::Comma | TokenKind::LeftSquareBracket => values += 1,
            _ => {}
        }
        if token.kind() != TokenKind::Whitespace {
            starts_line = token.kind() == TokenKind::Newline;
        }
    }
    for (count, limit, unit) in [
        (tables, MAX_TABLES, "tables"),
        (values, MAX_VALUES, "values"),
        (tokens, MAX_TOKENS, "tokens"),
    ] {
        if count > limit {
            let message = format!("it has {count} TOML {unit}, the maximum is {limit}");
            return Err(io::Error::new(ErrorKind::FileTooLarge, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> io::Result<String> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, text)?;
        read(file.path())
    }

    #[test]
    fn file_with_20000_dual_stack_nodes_is_read() {
        let node = "[[node]] # rack 1.2\nname = \"n1.example.org\"\n\
                    endpoints = [\"192.0.2.11\", \"2001:db8::11\"]\n\
                    pod_cidrs = [\"10.32.1.0/24\", \"fd00:32:0:1::/64\"]\n\
                    wireguard_key = \"a\"\npublic_key = \"b\"\n\n";
        let text = node.repeat(20_000);
        assert!(read_text(&text).unwrap() == text);
    }

    #[test]
    fn file_above_a_limit_is_rejected() {
        for (part, count, expected) in [
            ("a.", MAX_TABLES, "40001 TOML tables, the maximum is 40000"),
            ("a={", MAX_TABLES, "tables"),
            (" [[node]]\n", MAX_TABLES, "tables"),
            ("1,", MAX_VALUES, "values"),
            ("a=[", MAX_VALUES / 2, "values"),
            // The end of the file is also a token.
            ("\n", MAX_TOKENS - 1, "tokens"),
        ] {
            assert!(read_text(&part.repeat(count)).is_ok(), "{part}");
            let error = read_text(&part.repeat(count + 1)).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
