//! The names that container runtimes pass with ADD, and their conversion to DNS names below the
//! cluster's domain.

use cni::Call;
use serde_json::Value;

/// The maximum number of names of an address. Further ones are ignored.
const MAX_NAMES: usize = 16;
/// The maximum length of a name. The limit leaves room for the domain within the 253 bytes of
/// RFC 1035.
const MAX_LENGTH: usize = 128;
const MAX_LABEL_LENGTH: usize = 63;

/// The names of the container of `call`, the main one first. The names are not yet
/// [normalised](normalise).
pub fn of_call(call: &Call) -> Vec<String> {
    let arg = |key| call.args.value(key).filter(|value| !value.is_empty());
    let mut names = Vec::new();
    // Adds a name, and then the name within the namespace that the argument `namespace_key`
    // contains.
    let mut add = |name: &str, namespace_key| {
        names.push(name.to_owned());
        if let Some(namespace) = arg(namespace_key) {
            names.push(format!("{name}.{namespace}"));
        }
    };
    // podman and CRI runtimes.
    if let Some(pod) = arg("K8S_POD_NAME") {
        add(pod, "K8S_POD_NAMESPACE");
    }
    if let Some(job) = arg("NOMAD_JOB_ID") {
        if let Some(group) = arg("NOMAD_GROUP_NAME") {
            add(&format!("{group}.{job}"), "NOMAD_NAMESPACE");
        }
        add(job, "NOMAD_NAMESPACE");
    }
    names.extend(arg("NERDCTL_CNI_DHCP_HOSTNAME").map(str::to_owned));
    // podman's capability `aliases` has a list for each network.
    let aliases = &call.conf.raw()["runtimeConfig"]["aliases"][&call.conf.name];
    let aliases = aliases.as_array().into_iter().flatten();
    names.extend(aliases.filter_map(Value::as_str).map(str::to_owned));
    names
}

/// The namespace of a Nomad job, as it appears in the job's names.
pub fn nomad_namespace(call: &Call) -> Option<String> {
    convert(call.args.value("NOMAD_NAMESPACE")?)
}

/// The first [`MAX_NAMES`] distinct names that can be [converted](convert).
pub fn normalise<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut valid = Vec::new();
    for name in names.filter_map(convert) {
        if valid.len() == MAX_NAMES {
            break;
        }
        if !valid.contains(&name) {
            valid.push(name);
        }
    }
    valid
}

/// Converts to lower case, replaces characters other than letters, digits, `_` and `.` by `-`, and
/// trims `-` from each label. The underscore stays, because Compose generates it and resolvers
/// accept it. A long name is rejected: shortened, it could equal that of another container.
fn convert(name: &str) -> Option<String> {
    if name.len() > MAX_LENGTH {
        return None;
    }
    let is_foreign = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '.');
    let name = name.to_ascii_lowercase().replace(is_foreign, "-");
    let labels = name.trim_end_matches('.').split('.');
    let labels: Vec<_> = labels.map(|label| label.trim_matches('-')).collect();
    let is_valid = |label: &&str| (1..=MAX_LABEL_LENGTH).contains(&label.len());
    labels.iter().all(is_valid).then(|| labels.join("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_dns_names_or_are_ignored() {
        let (label, name) = ("a".repeat(64), "a.".repeat(64) + "a");
        let names = [
            "Web",
            "web.",
            "/shop_db_1",
            "a b/c.D",
            "",
            "*",
            "a..b",
            "\n",
            &label,
            &name,
        ];
        assert_eq!(
            normalise(names.into_iter()),
            ["web", "shop_db_1", "a-b-c.d"]
        );
    }

    #[test]
    fn the_number_of_names_is_limited() {
        let names: Vec<_> = (0..1000).map(|number| format!("n{number}")).collect();
        assert_eq!(
            normalise(names.iter().map(String::as_str)),
            names[..MAX_NAMES]
        );
    }
}
