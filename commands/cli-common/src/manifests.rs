//! Policies in the files that kubectl takes.
//!
//! What the API server would reject is an error here, as is an unknown field: ignoring it would change the meaning of a policy.

mod api;
mod documents;
mod files;
mod shape;
#[cfg(test)]
mod tests;
mod yaml;

use flows::AnyPolicy;
use serde_json::Value;

pub use self::documents::objects;
pub use self::files::read_each;
pub use self::shape::Mistake;
pub use self::yaml::write;

const NAMESPACED: (&str, &str) = ("NetworkPolicy", "networking.k8s.io/v1");
const OF_CLUSTER: (&str, &str) = ("ClusterNetworkPolicy", "policy.networking.k8s.io/v1alpha2");
/// The other kinds in the API groups of the policies. Any further one is misspelt.
const RELATED_KINDS: [&str; 6] = [
    "Ingress",
    "IngressClass",
    "IPAddress",
    "ServiceCIDR",
    "AdminNetworkPolicy",
    "BaselineAdminNetworkPolicy",
];

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It cannot be read or parsed.
    #[error(transparent)]
    File(#[from] k8s_access::documents::Error),
    /// An object is invalid.
    #[error("{object}: {mistake}")]
    Invalid {
        /// Its kind and name, or its position.
        object: String,
        /// The field, its value and the remedy.
        mistake: Mistake,
    },
}

/// The objects of a file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// In their order.
    pub policies: Vec<AnyPolicy>,
    /// The names of the Namespaces.
    pub namespaces: Vec<String>,
    /// Kind and name of each object that is no policy.
    pub skipped: Vec<String>,
}

/// Reads the policies to apply. `namespace` is for those that name none.
///
/// # Errors
/// The first mistake.
pub fn read(bytes: &[u8], namespace: &str) -> Result<Contents, Error> {
    let mut contents = Contents::default();
    for (position, object) in (1..).zip(objects(bytes)?) {
        let description = describe(&object, position);
        let name = object["metadata"]["name"].as_str().map(str::to_owned);
        let is_namespace = object["kind"] == "Namespace";
        match policy(object, namespace) {
            Ok(Some(policy)) => contents.policies.push(policy),
            Ok(None) => {
                contents.namespaces.extend(name.filter(|_| is_namespace));
                contents.skipped.push(description);
            }
            Err(mistake) => {
                return Err(Error::Invalid {
                    object: description,
                    mistake,
                });
            }
        }
    }
    Ok(contents)
}

/// The policies to delete, as `namespace/name` or `ClusterNetworkPolicy/name`. Their specifications do not matter.
///
/// # Errors
/// The first mistake.
pub fn names(bytes: &[u8], namespace: &str) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for (position, mut object) in (1..).zip(objects(bytes)?) {
        let description = describe(&object, position);
        if let Some(fields) = object.as_object_mut() {
            fields.remove("spec");
        }
        let invalid = |mistake| Error::Invalid {
            object: description.clone(),
            mistake,
        };
        if let Some(kind) = kind(&object).map_err(invalid)? {
            api::OBJECT.check(&object, "").map_err(invalid)?;
            names.push(convert(kind, object, namespace).map_err(invalid)?.name());
        }
    }
    Ok(names)
}

fn describe(object: &Value, position: usize) -> String {
    match (object["kind"].as_str(), object["metadata"]["name"].as_str()) {
        (Some(kind), Some(name)) => format!("{kind} {name}"),
        _ => format!("object {position}"),
    }
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Namespaced,
    Cluster,
}

fn policy(object: Value, namespace: &str) -> Result<Option<AnyPolicy>, Mistake> {
    let Some(kind) = kind(&object)? else {
        return Ok(None);
    };
    api::OBJECT.check(&object, "")?;
    match (kind, &object["spec"]) {
        (Kind::Namespaced, Value::Null) => {}
        (Kind::Namespaced, spec) => api::POLICY.check(spec, "spec")?,
        (Kind::Cluster, spec) => api::CLUSTER_POLICY.check(spec, "spec")?,
    }
    convert(kind, object, namespace).map(Some)
}

/// `None` for objects of other kinds, which include the NetworkPolicies of other projects.
fn kind(object: &Value) -> Result<Option<Kind>, Mistake> {
    let (Some(kind), Some(version)) = (object["kind"].as_str(), object["apiVersion"].as_str())
    else {
        return Err(Mistake::Missing("kind or apiVersion".to_owned()));
    };
    let own_group = group(version);
    let is_foreign = own_group.contains('.') && !own_group.contains("k8s");
    for (found, (name, supported)) in [(Kind::Namespaced, NAMESPACED), (Kind::Cluster, OF_CLUSTER)]
    {
        if kind == name && version == supported {
            return Ok(Some(found));
        }
        if kind == name && !is_foreign {
            return Err(Mistake::value(
                "apiVersion",
                &object["apiVersion"],
                &format!("use {supported:?}"),
            ));
        }
    }
    let is_of_policies = [NAMESPACED, OF_CLUSTER]
        .iter()
        .any(|(_, version)| group(version) == own_group);
    if is_of_policies && !RELATED_KINDS.contains(&kind) {
        let remedy = format!("use {:?} or {:?}", NAMESPACED.0, OF_CLUSTER.0);
        return Err(Mistake::value("kind", &object["kind"], &remedy));
    }
    Ok(None)
}

fn group(version: &str) -> &str {
    version.split('/').next().unwrap_or(version)
}

fn convert(kind: Kind, mut object: Value, namespace: &str) -> Result<AnyPolicy, Mistake> {
    if object["metadata"]["namespace"]
        .as_str()
        .is_none_or(str::is_empty)
    {
        object["metadata"]["namespace"] = namespace.into();
    }
    remove_nulls(&mut object);
    let policy = match kind {
        Kind::Namespaced => serde_json::from_value(object).map(AnyPolicy::Namespaced),
        Kind::Cluster => serde_json::from_value(object).map(AnyPolicy::Cluster),
    };
    Ok(policy?)
}

/// For the API server, a field without a value is absent.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}
