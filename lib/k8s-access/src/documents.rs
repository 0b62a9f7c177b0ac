//! YAML and JSON as kubectl reads them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde::de::DeserializeOwned;
use serde_saphyr::options::{DuplicateKeyPolicy, NonFiniteFloatPolicy};

/// Enough for all objects of a large chart, with their CustomResourceDefinitions.
const MAX_SIZE: usize = 16 << 20;
const MAX_DOCUMENTS: usize = 100_000;
const MAX_NODES: usize = 2_000_000;
/// The errors about spaces that kubectl does not require, and that are no part of a value.
const MISSING_SPACE: [&str; 2] = [
    "indentation in multiline quoted scalar",
    "comments must be separated",
];

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It cannot be read.
    #[error("cannot read the file: {0}")]
    Read(#[from] io::Error),
    /// It exceeds the size limit.
    #[error("the file is larger than {} MiB: pass only what is needed", MAX_SIZE >> 20)]
    TooLarge,
    /// It is not text.
    #[error("the file is neither UTF-8 nor UTF-16: save it as UTF-8")]
    Encoding,
    /// It cannot be parsed, in this line. The message can quote the file.
    #[error("the file is neither YAML nor JSON: {1}")]
    Syntax(usize, String),
}

/// Reads a file, or for `-` the standard input.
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

/// The documents of a file. Of equal keys, the last one counts.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<Vec<T>, Error> {
    // Joined files have several byte order marks.
    let mut text = decode(bytes)?.replace("\n\u{feff}", "\n");
    // jq prints several objects without a separator, which is not YAML.
    if let Ok(documents) = serde_json::Deserializer::from_str(&text)
        .into_iter()
        .collect()
    {
        return Ok(documents);
    }
    let mut parsed = 0;
    loop {
        parsed += text.len();
        let error = match parse_yaml(&text) {
            Ok(documents) => return Ok(documents),
            Err(error) => error,
        };
        let (line, column) = error.location().map_or((0, 0), |place| {
            (place.line() as usize, place.column() as usize)
        });
        let message = error.to_string();
        if parsed > 2 * MAX_SIZE || !MISSING_SPACE.iter().any(|part| message.contains(part)) {
            return Err(Error::Syntax(line, message));
        }
        let start: usize = text
            .split_inclusive('\n')
            .take(line.saturating_sub(1))
            .map(str::len)
            .sum();
        let offset: usize = text[start..]
            .chars()
            .take(column.saturating_sub(1))
            .map(char::len_utf8)
            .sum();
        text.insert_str(start + offset, &" ".repeat(64));
    }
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

/// The text without a byte order mark. PowerShell redirects output as UTF-16.
fn decode(bytes: &[u8]) -> Result<String, Error> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let units: Vec<_> = pairs.iter().copied().map(unit).collect();
        String::from_utf16(&units).ok().filter(|_| rest.is_empty())
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok(),
    };
    text.ok_or(Error::Encoding)
}
