//! Keys that were renamed. Their former names stay valid in the file and in the environment, and
//! `heddle config check` prints both.

use std::path::Path;

use serde::Deserialize;
use toml::{Table, Value};

use super::{Config, Routing};
use crate::Problem;

/// Pairs of a former name and its current name.
pub(super) const ALIASES: [(&str, &str); 2] =
    [("peers", "electors"), ("direct_routing", "routing")];

/// Renames a file's keys to their current names. A file may contain both names if their values are
/// equivalent, as in the output of [`Config::to_toml`].
pub(super) fn rename(table: &mut Table, file: &Path) -> Result<(), Problem> {
    for (alias, key) in ALIASES {
        let Some(former) = table.remove(alias) else {
            continue;
        };
        let current = table.entry(key).or_insert(former.clone());
        if !is_equivalent(current, &former) {
            let cause = format!("\"{key}\" and its former name \"{alias}\" have different values");
            let remedy = format!("remove \"{alias}\"");
            return Err(Problem::new(file.display(), cause).with_remedy(remedy));
        }
    }
    Ok(())
}

/// Whether two values are equal, or are the old and new spellings of the same [`Routing`].
fn is_equivalent(one: &Value, other: &Value) -> bool {
    if one == other {
        return true;
    }
    match (
        Routing::deserialize(one.clone()),
        Routing::deserialize(other.clone()),
    ) {
        (Ok(one), Ok(other)) => one == other,
        // Other values have only one spelling.
        _ => false,
    }
}

impl Config {
    /// Serializes all keys, including their former names. Secrets are redacted.
    ///
    /// # Errors
    /// If a path is not UTF-8.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        #[derive(serde::Serialize)]
        struct WithFormerNames<'a> {
            #[serde(flatten)]
            config: &'a Config,
            peers: &'a [String],
            direct_routing: &'static str,
        }
        toml::to_string(&WithFormerNames {
            config: self,
            peers: &self.electors,
            direct_routing: match self.routing {
                Routing::Vxlan => "never",
                Routing::Auto => "auto",
                Routing::Native => "always",
            },
        })
    }
}
