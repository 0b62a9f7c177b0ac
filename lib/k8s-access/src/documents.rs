//! Reads YAML and JSON as kubectl does: [`load`] reads the bytes of a file, and [`parse`] decodes
//! the documents in them.
//!
//! kubectl's parser is a port of libyaml, so our `libyaml` module accepts the same syntax. We can't
//! use the serde crates that wrap libyaml: they read `no` and `0443` as strings, and they buffer a
//! whole document before we could enforce a limit. Instead, the `yaml` module builds a tree
//! (`node`) while it enforces the `limits`, and `scalar` gives unquoted values their YAML 1.1
//! types.

mod error;
mod json;
mod libyaml;
mod limits;
mod node;
mod scalar;
#[cfg(test)]
mod tests;
mod yaml;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use base::syntax::{describe_json_error, is_invisible, json_error_offset};
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::error::Error;
use self::limits::{Limit, MAX_BYTES};

/// Reads a file, or stdin if `path` is `-`.
pub fn load(path: &Path) -> Result<Vec<u8>, Error> {
    let source: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let mut bytes = Vec::new();
    source.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_BYTES {
        return Err(Limit::Bytes.into());
    }
    Ok(bytes)
}

/// Parses YAML documents, or a stream of JSON values like the output of jq. If a key is duplicated,
/// the last value wins.
pub fn parse(bytes: &[u8]) -> Result<Vec<Value>, Error> {
    let text = decode(bytes)?;
    json::check_limits(&text)?;
    let json_error = match json::parse(&text) {
        Ok(documents) => return Ok(documents),
        Err(error) => error,
    };
    let invalid_json = || Error::Json(describe_json_error(&json_error, &text));
    // If a JSON object is indented with invisible characters, YAML makes them part of the keys.
    let rest = text.get(json_error_offset(&json_error, &text)..);
    if text.trim_start().starts_with('{') && rest.is_some_and(|it| it.starts_with(is_invisible)) {
        return Err(invalid_json());
    }
    parse_yaml(&text).map_err(|error| match error {
        // The YAML parser rejects a stream of JSON values at the second value. If the JSON parser
        // got further, the text is probably JSON, so report the JSON error.
        Error::Syntax(error) if error.line < json_error.line() => invalid_json(),
        error => error,
    })
}

/// Parses YAML documents, and skips the empty ones. A single JSON object is also valid YAML.
pub(crate) fn parse_yaml<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, Error> {
    limits::check_tag_directives(text)?;
    let mut reader = yaml::Reader::new(text);
    let mut documents = Vec::new();
    while let Some(root) = reader.next_document()? {
        documents.extend(root.deserialize::<Option<T>>()?);
    }
    Ok(documents)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. PowerShell writes redirected output as UTF-16.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, Error> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let valid = text
            .chars()
            .take_while(|c| *c != char::REPLACEMENT_CHARACTER);
        let line = 1 + valid.filter(|c| *c == '\n').count();
        return Err(Error::Encoding { line });
    }
    // If the text is a concatenation of files, each file may start with a byte order mark.
    Ok(text.replace("\n\u{feff}", "\n"))
}
