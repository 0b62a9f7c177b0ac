//! From the bytes of a file to its objects.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde_json::Value;
use serde_saphyr::options::NonFiniteFloatPolicy;

use super::Error;

/// Enough for all objects of a large chart, with their CustomResourceDefinitions.
pub(super) const MAX_SIZE: usize = 16 << 20;
const MAX_DOCUMENTS: usize = 100_000;
const MAX_NODES: usize = 2_000_000;

/// Reads a file, or for `-` the standard input.
///
/// # Errors
/// It cannot be read, or is too large.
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

/// The documents that are not empty, with the items of lists in their place.
///
/// # Errors
/// The bytes are neither YAML nor JSON.
pub fn objects(bytes: &[u8]) -> Result<Vec<Value>, Error> {
    let mut objects = Vec::new();
    for document in parse(&decode(bytes)?)? {
        add(document, &mut objects);
    }
    Ok(objects)
}

fn parse(text: &str) -> Result<Vec<Value>, Error> {
    // jq prints several objects without a separator, which is not YAML.
    if let Ok(documents) = serde_json::Deserializer::from_str(text)
        .into_iter()
        .collect()
    {
        return Ok(documents);
    }
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_documents: MAX_DOCUMENTS,
            max_nodes: MAX_NODES,
            max_events: 2 * MAX_NODES,
        },
        // kubectl reads YAML 1.1, in which port 0443 is 291.
        legacy_octal_numbers: true,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        with_snippet: false,
    };
    serde_saphyr::from_multiple_with_options(text, options)
        .map_err(|error| Error::Syntax(error.to_string()))
}

fn add(mut document: Value, objects: &mut Vec<Value>) {
    let item_kind = document["kind"]
        .as_str()
        .and_then(|kind| kind.strip_suffix("List"));
    let Some(item_kind) = item_kind
        .filter(|_| document["items"].is_array())
        .map(str::to_owned)
    else {
        return objects.extend((!document.is_null()).then_some(document));
    };
    let Value::Array(items) = document["items"].take() else {
        return;
    };
    for mut item in items {
        // The API server omits both from the items of a typed list.
        if let Some(fields) = item.as_object_mut().filter(|_| !item_kind.is_empty()) {
            fields.entry("kind").or_insert(item_kind.as_str().into());
            fields
                .entry("apiVersion")
                .or_insert(document["apiVersion"].clone());
        }
        add(item, objects);
    }
}
