//! Splits the bytes of a YAML or JSON file into Kubernetes objects.

use k8s_access::documents::parse;
use serde_json::Value;

use super::Error;

/// Parses the non-empty documents, replacing each list with its items.
pub fn objects(bytes: &[u8]) -> Result<Vec<Value>, Error> {
    let mut objects = Vec::new();
    for mut document in parse(bytes)? {
        shorten_numbers(&mut document);
        add_objects(document, &mut objects);
    }
    Ok(objects)
}

/// Recursively converts whole numbers to integers, because kubectl sends 53.0 as 53.
fn shorten_numbers(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(shorten_numbers),
        Value::Array(items) => items.iter_mut().for_each(shorten_numbers),
        _ => {
            // Rust prints 53.0 as "53". Fractions and numbers too large for an `i32` fail to parse
            // and are left unchanged.
            if let Some(number) = value.as_f64()
                && let Ok(whole) = number.to_string().parse::<i32>()
            {
                *value = whole.into();
            }
        }
    }
}

/// Appends a document to `objects`. Lists are flattened, and empty documents are skipped.
fn add_objects(mut document: Value, objects: &mut Vec<Value>) {
    let Some(item_kind) = kind_of_items(&document) else {
        if !document.is_null() {
            objects.push(document);
        }
        return;
    };
    let Value::Array(items) = document["items"].take() else {
        return;
    };
    let is_typed_list = !item_kind.is_empty();
    for mut item in items {
        // The API server omits `kind` and `apiVersion` from the items of a typed list.
        if is_typed_list && let Some(fields) = item.as_object_mut() {
            fields.entry("kind").or_insert(item_kind.as_str().into());
            fields
                .entry("apiVersion")
                .or_insert(document["apiVersion"].clone());
        }
        add_objects(item, objects);
    }
}

/// Returns `NetworkPolicy` for a `NetworkPolicyList`, an empty string for a plain `List`, and
/// `None` if the document is not a list.
fn kind_of_items(document: &Value) -> Option<String> {
    if !document["items"].is_array() {
        return None;
    }
    let item_kind = document["kind"].as_str()?.strip_suffix("List")?;
    Some(item_kind.to_owned())
}
