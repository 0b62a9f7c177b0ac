//! Converts a `heddle.toml` from an earlier release to the current format while the file is read.
//! Every line keeps its number and its comment. Line numbers in errors therefore match the file on
//! disk, and a command that edits the file can save the converted text.
//!
//! - 0.1.0 had other names for two keys and for two values. The former names remain valid in
//!   environment variables, and `heddle config check` prints them for scripts that read its output.
//! - `heddle join` of 0.4.0 did not add a comment to mark a generated `node_name`.
//! - Up to 0.6.0, `encryption` could be `"off"` or `"preferred"`. These values stay in the file,
//!   and joining hosts still write `"preferred"`. See [`encryption_overrides`].

use std::path::Path;

use serde::Serialize;
use toml::{Table, Value};

use super::assignment::{Assignment, GENERATED, NODE_NAME, stem_of_generated_name};
use super::messages::{check_size, parse_toml};
use super::new::has_own;
use super::{Config, host_name};
use crate::Problem;

/// Pairs of a former name and its current name.
pub const RENAMED_KEYS: [(&str, &str); 2] = [("peers", "electors"), ("direct_routing", ROUTING)];
/// Pairs of a former value of `routing` and its current value.
pub const RENAMED_ROUTINGS: [(&str, &str); 2] = [("never", "vxlan"), ("always", "native")];
const ROUTING: &str = "routing";

/// Returns `text` in the current format.
///
/// # Errors
/// If the text is too large, is not TOML, or sets a key's former and current names to different
/// values.
pub(super) fn migrate(text: &str, file: &Path) -> Result<String, Problem> {
    check_size(text, file)?;
    let mut text = text.to_owned();
    for (former, key) in RENAMED_KEYS {
        rename(&mut text, former, key, file)?;
    }
    let table = parse_toml(&text, file)?;
    if let Some(routing) = table.get(ROUTING)
        && let current = current_value(ROUTING, routing)
        && current != *routing
        && let Some(assignment) = Assignment::find(&text, ROUTING)
    {
        text.replace_range(assignment.value, &current.to_string());
    }
    if has_suffixed_host_name(&table)
        && let Some(assignment) = Assignment::find(&text, NODE_NAME)
    {
        assignment.mark(&mut text, GENERATED);
    }
    Ok(text)
}

/// Translates a former value of `encryption` into the equivalent current settings, as TOML.
/// `written` holds the merged values of all sources.
///
/// `"preferred"` also encrypted the traffic within a LAN. To preserve that, no network is trusted
/// unless the operator sets `trusted_networks`.
pub(super) fn encryption_overrides(written: &serde_json::Value) -> Option<&'static str> {
    match written["encryption"].as_str()? {
        "preferred" if written["trusted_networks"].is_null() => {
            Some("encryption = 'auto'\ntrusted_networks = []")
        }
        "off" | "preferred" => Some("encryption = 'auto'"),
        _ => None,
    }
}

/// Renames the key `former` to `key`. A file that was saved from the output of
/// `heddle config check` has both names. In that case, the line with the former name is commented
/// out.
fn rename(text: &mut String, former: &str, key: &str, file: &Path) -> Result<(), Problem> {
    let Some(assignment) = Assignment::find(text, former) else {
        return Ok(());
    };
    let table = parse_toml(text, file)?;
    let value_of = |name| table.get(name).map(|value| current_value(key, value));
    if value_of(key).is_none() {
        text.replace_range(assignment.key, key);
    } else if value_of(key) == value_of(former) {
        assignment.comment_out(text);
    } else {
        let cause = format!("\"{key}\" and its former name \"{former}\" have different values");
        return Err(Problem::new(file.display(), cause).with_remedy(format!("remove \"{former}\"")));
    }
    Ok(())
}

/// Whether the node belongs to a gossip cluster, and `node_name` is the hostname plus a numeric
/// suffix.
fn has_suffixed_host_name(table: &Table) -> bool {
    stem_of_generated_name(table).is_some_and(|stem| stem == host_name())
        && has_own(table, "electors")
}

pub(super) fn current_key(key: &str) -> &str {
    let renamed = RENAMED_KEYS.iter().find(|(former, _)| *former == key);
    renamed.map_or(key, |(_, current)| current)
}

pub(super) fn current_value(key: &str, value: &Value) -> Value {
    let renamed = RENAMED_ROUTINGS
        .iter()
        .find(|(former, _)| key == ROUTING && value.as_str() == Some(former));
    renamed.map_or_else(|| value.clone(), |(_, current)| Value::from(*current))
}

impl Config {
    /// The output of `heddle config check`. It has all keys, and repeats the renamed keys under
    /// their former names. Secrets are redacted.
    ///
    /// # Errors
    /// If a path is not UTF-8.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        #[derive(Serialize)]
        struct WithFormerNames<'a> {
            #[serde(flatten)]
            config: &'a Config,
            peers: &'a [String],
            direct_routing: Value,
        }
        let routing = Value::try_from(self.routing)?;
        let renamed = RENAMED_ROUTINGS
            .iter()
            .find(|(_, current)| routing.as_str() == Some(current));
        toml::to_string(&WithFormerNames {
            config: self,
            peers: &self.electors,
            direct_routing: renamed.map_or(routing, |(former, _)| Value::from(*former)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn migrated(text: &str) -> String {
        let text = migrate(text, Path::new("heddle.toml")).unwrap();
        assert_eq!(migrate(&text, Path::new("heddle.toml")).unwrap(), text);
        text
    }

    #[test]
    fn former_names_are_replaced_in_their_lines() {
        assert_eq!(
            migrated("# a\r\n 'peers' = [ # b\r\n'n1']\r\ndirect_routing='always' # c\r\n"),
            "# a\r\n electors = [ # b\r\n'n1']\r\nrouting=\"native\" # c\r\n"
        );
        assert_eq!(migrated("routing = 'never'"), "routing = \"vxlan\"");
    }

    #[test]
    fn repeated_key_becomes_a_comment() {
        assert_eq!(
            migrated("peers = [ # a\n'n1'] # b\nelectors = ['n1']\n"),
            "#peers = [ # a\n#'n1'] # b\nelectors = ['n1']\n"
        );
    }

    #[test]
    fn file_with_too_many_tables_is_not_parsed() {
        let text = format!("{}a = 1", "a.".repeat(10_001));
        let problem = migrate(&text, Path::new("heddle.toml")).unwrap_err();
        assert!(problem.cause.contains("10001 TOML tables"), "{problem}");
    }

    #[test]
    fn other_uses_of_the_names_stay() {
        for text in [
            "[bgp]\npeers = []",
            "[[peers]]\nasn = 1",
            "bridge = 'never'",
        ] {
            assert_eq!(migrated(text), text);
        }
    }

    #[test]
    fn suffixed_hostname_in_a_cluster_is_marked() {
        let name = format!("node_name = '{}-2' # mine", host_name());
        assert_eq!(migrated(&name), name);
        assert_eq!(
            migrated(&format!("{name}\npeers = ['n1']")),
            format!("{name} {GENERATED}\nelectors = ['n1']")
        );
        let listed = format!("{name}\nmembership = 'static'");
        assert_eq!(migrated(&listed), listed);
        let other = "node_name = 'not-this-host-2'\nelectors = ['n1']";
        assert_eq!(migrated(other), other);
    }
}
