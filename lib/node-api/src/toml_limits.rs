//! Limits that bound the memory needed to parse a TOML file. `docs/reference/files.md` lists them.
//!
//! The `toml` crate builds the whole document before any field is checked, and has no limits. It
//! needs about 50 bytes per token, 200 per value and 1,000 per table. Limiting the file size is not
//! enough, because two bytes of a dotted key (`a.`) create a table.

use std::io::{self, ErrorKind};

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

pub struct TomlLimits {
    pub tables: usize,
    pub values: usize,
    /// The maximum number of tokens, including whitespace tokens.
    pub tokens: usize,
}

impl TomlLimits {
    pub fn check(&self, text: &str) -> io::Result<()> {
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
            (tables, self.tables, "tables"),
            (values, self.values, "values"),
            (tokens, self.tokens, "tokens"),
        ] {
            if count > limit {
                let message = format!("it has {count} TOML {unit}, the maximum is {limit}");
                return Err(io::Error::new(ErrorKind::FileTooLarge, message));
            }
        }
        Ok(())
    }
}
