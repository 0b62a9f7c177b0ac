//! Reads YAML and JSON as kubectl does: [`load`] reads the bytes of a file, and [`parse`] decodes
//! the documents in them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde::de::DeserializeOwned;
use serde_saphyr::options::{DuplicateKeyPolicy, NonFiniteFloatPolicy};

/// Enough for all objects of a large chart, with their CustomResourceDefinitions.
const MAX_SIZE: usize = 16 << 20;
const MAX_DOCUMENTS: usize = 100_000;
const MAX_NODES: usize = 2_000_000;
/// Substrings of the parser's errors about missing whitespace. kubectl doesn't require this
/// whitespace, and it is not part of any value.
const MISSING_SPACE: [&str; 2] = [
    "indentation in multiline quoted scalar",
    "comments must be separated",
];

/// The number of spaces that are inserted for one of the errors in [`MISSING_SPACE`]: more than any
/// usual indentation.
const INSERTED_SPACES: usize = 64;
/// Limits the total bytes parsed across all attempts, since each insertion reparses the text.
const MAX_PARSED_BYTES: usize = 2 * MAX_SIZE;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read the file: {0}")]
    Read(#[from] io::Error),
    #[error("the file is larger than {} MiB: pass only what is needed", MAX_SIZE >> 20)]
    TooLarge,
    #[error("the file is neither UTF-8 nor UTF-16: save it as UTF-8")]
    Encoding,
    /// A parse error, with the line number and the parser's message. The message can quote the
    /// file.
    #[error("the file is neither YAML nor JSON: {1}")]
    Syntax(usize, String),
}

/// Reads a file, or stdin if `path` is `-`.
pub fn load(path: &Path) -> Result<Vec<u8>, Error> {
    let source: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let mut bytes = Vec::new();
    source.take(MAX_SIZE as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_SIZE {
        return Err(Error::TooLarge);
    }
    Ok(bytes)
}

/// Parses all documents in a file. If a key is duplicated, the last value wins.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<Vec<T>, Error> {
    // Concatenated files can contain several byte order marks.
    let text = decode(bytes)?.replace("\n\u{feff}", "\n");
    // jq prints several objects without a separator, which is not YAML.
    let as_json: serde_json::Result<Vec<T>> = serde_json::Deserializer::from_str(&text)
        .into_iter()
        .collect();
    // A single JSON document is also YAML, so the YAML parser reports the mistakes of both formats.
    as_json.or_else(|_| parse_lenient_yaml(text))
}

/// Parses YAML, tolerating two violations of the standard that kubectl accepts: an unindented
/// continuation line in a quoted string, and a comment with no space before it.
///
/// The parser has no option to allow these, and only its error message identifies them. So we
/// insert spaces where the parser stopped, which changes no value, and try again.
fn parse_lenient_yaml<T: DeserializeOwned>(mut text: String) -> Result<Vec<T>, Error> {
    let mut parsed_bytes = 0;
    loop {
        parsed_bytes += text.len();
        let error = match parse_yaml(&text) {
            Ok(documents) => return Ok(documents),
            Err(error) => error,
        };
        let location = error.location();
        let line = location.as_ref().map_or(0, |place| place.line() as usize);
        let column = location.as_ref().map_or(0, |place| place.column() as usize);
        let message = error.to_string();
        let lacks_space = MISSING_SPACE.iter().any(|part| message.contains(part));
        if !lacks_space || parsed_bytes > MAX_PARSED_BYTES {
            return Err(Error::Syntax(line, message));
        }
        let position = byte_position(&text, line, column);
        text.insert_str(position, &" ".repeat(INSERTED_SPACES));
    }
}

/// The index in `text` of the character at a line and a column, both counted from 1.
fn byte_position(text: &str, line: usize, column: usize) -> usize {
    let previous_lines = text.split_inclusive('\n').take(line.saturating_sub(1));
    let line_start: usize = previous_lines.map(str::len).sum();
    let previous_characters = text[line_start..].chars().take(column.saturating_sub(1));
    line_start + previous_characters.map(char::len_utf8).sum::<usize>()
}

fn parse_yaml<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, Box<serde_saphyr::Error>> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_documents: MAX_DOCUMENTS,
            max_nodes: MAX_NODES,
            max_events: 2 * MAX_NODES,
        },
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        // kubectl reads YAML 1.1, in which port 0443 is 291.
        legacy_octal_numbers: true,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        with_snippet: false,
    };
    serde_saphyr::from_multiple_with_options(text, options).map_err(Box::new)
}

/// Decodes the text and strips the byte order mark. UTF-16 is supported because PowerShell uses it
/// for redirected output.
fn decode(bytes: &[u8]) -> Result<String, Error> {
    match bytes {
        // The byte order marks of UTF-16LE, UTF-16BE and UTF-8. A text without one is UTF-8.
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => {
            String::from_utf8(rest.to_vec()).map_err(|_| Error::Encoding)
        }
    }
}

/// `to_unit` combines two bytes in the byte order of the text.
fn decode_utf16(bytes: &[u8], to_unit: fn([u8; 2]) -> u16) -> Result<String, Error> {
    let (pairs, odd_byte) = bytes.as_chunks();
    if !odd_byte.is_empty() {
        return Err(Error::Encoding);
    }
    let units: Vec<u16> = pairs.iter().copied().map(to_unit).collect();
    String::from_utf16(&units).map_err(|_| Error::Encoding)
}
