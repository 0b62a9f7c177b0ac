//! Collects the names that container runtimes pass to ADD, and converts them to DNS names under the
//! cluster domain.

use std::net::IpAddr;

use cni::Call;
use cni::netavark::CHOSEN_SERVERS;
use serde_json::Value;

/// Nomad's default namespace. Its jobs also get short names, without the namespace suffix, so that
/// clients outside Nomad can resolve them.
pub const DEFAULT_NAMESPACE: &str = "default";
/// The maximum number of names per address. Any further names are ignored, and the daemon reports
/// this.
pub const MAX_NAMES: usize = 16;
/// The maximum length of a name. Leaves room for the domain within RFC 1035's limit of 253 bytes.
const MAX_LENGTH: usize = 128;
const MAX_LABEL_LENGTH: usize = 63;

/// Returns the container's names, primary name first. They are not yet [normalised](normalise).
pub fn of_call(call: &Call) -> Vec<String> {
    let arg = |key| call.args.value(key).filter(|value| !value.is_empty());
    let mut names = Vec::new();
    // podman and CRI runtimes.
    if let Some(pod) = arg("K8S_POD_NAME") {
        names.push(pod.to_owned());
        names.extend(arg("K8S_POD_NAMESPACE").map(|namespace| format!("{pod}.{namespace}")));
    }
    if let Some(job) = arg("NOMAD_JOB_ID") {
        let namespace = arg("NOMAD_NAMESPACE");
        let of_group = arg("NOMAD_GROUP_NAME").map(|group| format!("{group}.{job}"));
        for name in of_group.into_iter().chain([job.to_owned()]) {
            // Only jobs in the default namespace get a short name. The other jobs don't need one,
            // because the DNS server appends the client's namespace to a short name in a query.
            if namespace.is_none_or(|namespace| namespace == DEFAULT_NAMESPACE) {
                names.push(name.clone());
            }
            names.extend(namespace.map(|namespace| format!("{name}.{namespace}")));
        }
    }
    names.extend(arg("NERDCTL_CNI_DHCP_HOSTNAME").map(str::to_owned));
    // podman's `aliases` capability has one list per network.
    let aliases = &call.conf.raw()["runtimeConfig"]["aliases"][&call.conf.name];
    let aliases = aliases.as_array().into_iter().flatten();
    names.extend(aliases.filter_map(Value::as_str).map(str::to_owned));
    names
}

/// The namespace of a Nomad job, as it appears in the job's names.
pub fn nomad_namespace(call: &Call) -> Option<String> {
    convert(call.args.value("NOMAD_NAMESPACE")?)
}

/// Parses a comma-separated list of addresses. Invalid entries are skipped, as in resolv.conf.
pub fn parse_addresses(list: &str) -> Vec<IpAddr> {
    list.split(',').flat_map(str::parse).collect()
}

/// The name servers that the user has chosen for the container.
pub fn chosen_servers(call: &Call) -> Vec<IpAddr> {
    parse_addresses(call.args.value(CHOSEN_SERVERS).unwrap_or_default())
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

/// Counts how many of `names` were dropped by [`normalise`]. `stored` is what that function
/// returned.
pub fn count_ignored(names: &[String], stored: &[String]) -> usize {
    let is_ignored = |name: &&String| convert(name).is_none_or(|it| !stored.contains(&it));
    names
        .iter()
        .filter(|it| !it.is_empty())
        .filter(is_ignored)
        .count()
}

/// Lowercases the name, replaces everything but letters, digits, `_` and `.` with `-`, and trims
/// `-` from each label. Underscores are kept because Compose generates them and resolvers accept
/// them. An overlong name is rejected rather than truncated, which could make it collide with
/// another container's name.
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
