//! Reads and writes policies as kubectl manifests.
//!
//! `files` reads the bytes, and `documents` splits them into objects. This module finds the kind of
//! each object, checks it against the shapes in `api`, and converts it to a policy.
//! `suggestion` writes suggested policies.
//!
//! Anything that the API server would reject is an error here. So is an unknown field, because
//! ignoring it would change the policy's meaning.

mod api;
mod documents;
mod files;
mod shape;
mod suggestion;
#[cfg(test)]
mod tests;

use flows::AnyPolicy;
use serde_json::Value;

pub use self::documents::objects;
pub use self::files::read_each;
pub use self::shape::Mistake;
pub use self::suggestion::write;

/// The other kinds in the policies' API groups. Any unlisted kind in these groups is treated as a
/// typo.
const RELATED_KINDS: [&str; 6] = [
    "Ingress",
    "IngressClass",
    "IPAddress",
    "ServiceCIDR",
    "AdminNetworkPolicy",
    "BaselineAdminNetworkPolicy",
];

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    File(#[from] k8s_access::documents::Error),
    #[error("{object}: {mistake}")]
    Invalid {
        /// The object's kind and name, or its position in the file.
        object: String,
        mistake: Mistake,
    },
}

/// The objects in a manifest file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The policies, in file order.
    pub policies: Vec<AnyPolicy>,
    /// The names of the Namespaces.
    pub namespaces: Vec<String>,
    /// The kind and name of each object that is not a policy.
    pub skipped: Vec<String>,
}

/// Reads the policies to apply. Policies without a namespace default to `namespace`.
pub fn read(bytes: &[u8], namespace: &str) -> Result<Contents, Error> {
    let mut contents = Contents::default();
    for (position, object) in (1..).zip(objects(bytes)?) {
        let description = describe(&object, position);
        // `parse_policy` consumes the object, so first save what we need if it isn't a policy.
        let name = object["metadata"]["name"].as_str().map(str::to_owned);
        let is_namespace = object["kind"] == "Namespace";
        match parse_policy(object, namespace) {
            Ok(Some(policy)) => contents.policies.push(policy),
            Ok(None) => {
                if is_namespace && let Some(name) = name {
                    contents.namespaces.push(name);
                }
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

/// The policies to delete, as `namespace/name` or `ClusterNetworkPolicy/name`. The field `spec` is
/// ignored.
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
        if let Some(kind) = policy_kind(&object).map_err(invalid)? {
            api::OBJECT.check(&object, "").map_err(invalid)?;
            let policy = convert(kind, object, namespace).map_err(invalid)?;
            names.push(policy.name());
        }
    }
    Ok(names)
}

/// Names an object in messages: by its kind and name, or else by its position in the file.
fn describe(object: &Value, position: usize) -> String {
    match (object["kind"].as_str(), object["metadata"]["name"].as_str()) {
        (Some(kind), Some(name)) => format!("{kind} {name}"),
        _ => format!("object {position}"),
    }
}

#[derive(Clone, Copy, Debug)]
enum PolicyKind {
    Namespaced,
    Cluster,
}

impl PolicyKind {
    const ALL: [Self; 2] = [Self::Namespaced, Self::Cluster];

    /// The value of the `kind` field.
    fn name(self) -> &'static str {
        match self {
            Self::Namespaced => "NetworkPolicy",
            Self::Cluster => "ClusterNetworkPolicy",
        }
    }

    /// The supported `apiVersion`.
    fn api_version(self) -> &'static str {
        match self {
            Self::Namespaced => "networking.k8s.io/v1",
            Self::Cluster => "policy.networking.k8s.io/v1alpha2",
        }
    }
}

/// Validates an object and converts it to a policy. `None` if the object has another kind.
fn parse_policy(object: Value, namespace: &str) -> Result<Option<AnyPolicy>, Mistake> {
    let Some(kind) = policy_kind(&object)? else {
        return Ok(None);
    };
    api::OBJECT.check(&object, "")?;
    match (kind, &object["spec"]) {
        // The API server accepts a NetworkPolicy without `spec`.
        (PolicyKind::Namespaced, Value::Null) => {}
        (PolicyKind::Namespaced, spec) => api::POLICY.check(spec, "spec")?,
        (PolicyKind::Cluster, spec) => api::CLUSTER_POLICY.check(spec, "spec")?,
    }
    convert(kind, object, namespace).map(Some)
}

/// Determines which kind of policy an object is. Returns `None` for other objects, including other
/// projects' NetworkPolicies. Fails if `kind` or `apiVersion` is missing, or if the object looks
/// like a policy with a mistake in one of these fields.
fn policy_kind(object: &Value) -> Result<Option<PolicyKind>, Mistake> {
    let missing = || Mistake::Missing("kind or apiVersion".to_owned());
    let kind_name = object["kind"].as_str().ok_or_else(missing)?;
    let api_version = object["apiVersion"].as_str().ok_or_else(missing)?;
    let group = api_group(api_version);

    // Groups such as `projectcalico.org` define their own NetworkPolicy. A group without a dot, or
    // with "k8s" in it, is an outdated or misspelt Kubernetes group.
    let is_of_other_project = group.contains('.') && !group.contains("k8s");
    if let Some(kind) = PolicyKind::ALL
        .into_iter()
        .find(|kind| kind.name() == kind_name)
    {
        if api_version == kind.api_version() {
            return Ok(Some(kind));
        }
        if !is_of_other_project {
            let remedy = format!("use {:?}", kind.api_version());
            return Err(Mistake::value("apiVersion", &object["apiVersion"], &remedy));
        }
    }

    let is_group_of_policies = PolicyKind::ALL
        .iter()
        .any(|kind| api_group(kind.api_version()) == group);
    if is_group_of_policies && !RELATED_KINDS.contains(&kind_name) {
        let remedy = format!(
            "use {:?} or {:?}",
            PolicyKind::Namespaced.name(),
            PolicyKind::Cluster.name()
        );
        return Err(Mistake::value("kind", &object["kind"], &remedy));
    }
    Ok(None)
}

/// The part of an `apiVersion` before the slash.
fn api_group(api_version: &str) -> &str {
    api_version.split('/').next().unwrap_or(api_version)
}

/// Deserialises a validated object. Its namespace defaults to `namespace`.
fn convert(kind: PolicyKind, mut object: Value, namespace: &str) -> Result<AnyPolicy, Mistake> {
    let own_namespace = object["metadata"]["namespace"].as_str();
    if own_namespace.is_none_or(str::is_empty) {
        object["metadata"]["namespace"] = namespace.into();
    }
    remove_nulls(&mut object);
    let policy = match kind {
        PolicyKind::Namespaced => AnyPolicy::Namespaced(serde_json::from_value(object)?),
        PolicyKind::Cluster => AnyPolicy::Cluster(serde_json::from_value(object)?),
    };
    Ok(policy)
}

/// Recursively removes `null` fields, which the API server treats as absent.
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
