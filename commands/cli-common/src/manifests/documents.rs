//! From the bytes of a file to its objects.

use k8s_access::documents::parse;
use serde_json::Value;

use super::Error;

/// The documents that are not empty, with the items of lists in their place.
///
/// # Errors
/// The bytes are neither YAML nor JSON.
pub fn objects(bytes: &[u8]) -> Result<Vec<Value>, Error> {
    let mut objects = Vec::new();
    for mut document in parse(bytes)? {
        shorten_numbers(&mut document);
        add(document, &mut objects);
    }
    Ok(objects)
}

/// kubectl sends 53.0 as 53.
fn shorten_numbers(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(shorten_numbers),
        Value::Array(items) => items.iter_mut().for_each(shorten_numbers),
        _ => {
            if let Some(whole) = value
                .as_f64()
                .and_then(|number| number.to_string().parse::<i32>().ok())
            {
                *value = whole.into();
            }
        }
    }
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
