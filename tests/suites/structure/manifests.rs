//! The objects in the manifests for Kubernetes. The chart is built from the same files.
use std::path::PathBuf;

use lab::Result;
use serde_json::Value;

use crate::tree;

/// An object, or a patch of one.
pub struct Object {
    /// Relative to `conf/kubernetes`.
    pub file: PathBuf,
    pub content: Value,
}

/// The objects in all manifests. `heddle.yaml` and the symlink `admission-policy.yaml` are skipped,
/// because they duplicate the manifests in `base`.
pub fn objects() -> Result<Vec<Object>> {
    const DIRECTORY: &str = "conf/kubernetes";
    let mut objects = Vec::new();
    for path in tree::files(DIRECTORY, "yaml") {
        let file = path.strip_prefix(DIRECTORY)?;
        if file != "heddle.yaml" && file != "admission-policy.yaml" {
            let documents: Vec<Value> = serde_saphyr::from_multiple(&tree::read(&path))?;
            objects.extend(documents.into_iter().map(|content| Object {
                file: file.into(),
                content,
            }));
        }
    }
    Ok(objects)
}

impl Object {
    /// A link to the file, for a page in `docs/reference`.
    pub fn link(&self) -> String {
        format!("[{0}](../../conf/kubernetes/{0})", self.file.display())
    }

    pub fn pod(&self) -> &Value {
        &self.content["spec"]["template"]["spec"]
    }

    pub fn containers(&self) -> impl Iterator<Item = &Value> {
        items(&self.pod()["initContainers"]).chain(items(&self.pod()["containers"]))
    }
}

/// The elements of a list; none for another value.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A string without its quotes.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
