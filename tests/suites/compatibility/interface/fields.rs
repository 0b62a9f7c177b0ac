//! The fields of JSON documents and of their schemas, each as its path and its type.
use serde_json::Value;

/// The fields of a document, except those that are `null`.
pub fn of_value(path: &str, value: &Value) -> Vec<String> {
    let (kind, mut lines) = match value {
        Value::Null => return Vec::new(),
        Value::Bool(_) => ("boolean", Vec::new()),
        Value::Number(_) => ("number", Vec::new()),
        Value::String(_) => ("string", Vec::new()),
        Value::Array(items) => {
            let items = items.iter();
            let lines = items.flat_map(|item| of_value(&format!("{path}[]"), item));
            ("array", lines.collect())
        }
        Value::Object(object) => {
            let fields = object.iter();
            let lines = fields.flat_map(|(key, value)| of_value(&format!("{path}.{key}"), value));
            ("object", lines.collect())
        }
    };
    lines.push(format!("{path} {kind}"));
    lines
}

/// The fields that `schema`, a part of `root`, allows, and the values of enumerations.
pub fn of_schema(path: &str, schema: &Value, root: &Value) -> Vec<String> {
    let list = |key: &str| match &schema[key] {
        Value::Null => &[],
        Value::Array(items) => items.as_slice(),
        single => std::slice::from_ref(single),
    };
    let types = list("type").iter().filter_map(Value::as_str);
    let mut lines: Vec<String> = types
        .filter(|kind| *kind != "null")
        .map(|kind| format!("{path} {kind}"))
        .collect();
    let values = list("const").iter().chain(list("enum"));
    lines.extend(values.map(|value| format!("{path} = {value}")));

    let pointer = schema["$ref"].as_str().and_then(|to| to.strip_prefix('#'));
    // A document that contains itself adds no new fields there.
    let pointer = pointer.filter(|pointer| !pointer.is_empty());
    let variants = ["oneOf", "anyOf", "allOf"].into_iter().flat_map(list);
    let same = variants.chain(pointer.and_then(|pointer| root.pointer(pointer)));
    let mut parts: Vec<_> = same.map(|part| (path.to_owned(), part)).collect();
    let properties = schema["properties"].as_object().into_iter().flatten();
    parts.extend(properties.map(|(key, part)| (format!("{path}.{key}"), part)));
    parts.extend(list("items").iter().map(|part| (format!("{path}[]"), part)));
    let others = list("additionalProperties").iter();
    parts.extend(others.map(|part| (format!("{path}.*"), part)));
    for (path, part) in parts {
        lines.extend(of_schema(&path, part, root));
    }
    lines
}
