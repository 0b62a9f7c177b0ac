//! Merges the file, the environment and the flags, and deserializes the result.

use std::path::Path;

use serde::Deserialize;
use serde_json::Value;
use serde_path_to_error::Segment;
use toml::Table;
use toml::de::{DeTable, DeValue, Deserializer, Error};

use super::Config;
use super::environment::Variable;
use super::messages::{Origin, syntax_error, value_error};
use super::migration::encryption_overrides;
use super::schema::Step;
use crate::Problem;

/// Returns the parsed configuration, and the merged values as the operator wrote them, without
/// defaults.
pub(super) fn merge(
    text: &str,
    file: &Path,
    variables: &[Variable],
    flags: Table,
) -> Result<(Config, Value), Problem> {
    let settings = variables
        .iter()
        .map(|it| (it.key.clone(), it.value.clone()));
    let overrides = settings.chain(flags).collect::<Table>().to_string();
    // Merge `DeTable`s, because they keep each value's position for error messages.
    let mut merged = DeTable::parse(text).map_err(|error| syntax_error(&error, text, file))?;
    let overrides = DeTable::parse(&overrides)
        .map_err(|error| Problem::new("the environment", error.message()))?;
    overlay(merged.get_mut(), overrides.into_inner());

    // Ignore an error here. The same error occurs when the configuration is deserialized below, and
    // is reported there.
    let written = Value::deserialize(Deserializer::from(merged.clone())).unwrap_or_default();
    if let Some(current) = encryption_overrides(&written) {
        let current = DeTable::parse(current)
            .map_err(|error| Problem::new("\"encryption\"", error.message()))?;
        overlay(merged.get_mut(), current.into_inner());
    }
    match serde_path_to_error::deserialize(Deserializer::from(merged)) {
        Ok(config) => Ok((config, written)),
        Err(error) => {
            let path = path_of(&error);
            let origin = match variables.iter().rfind(|variable| sets(variable, &path)) {
                Some(variable) => Origin::Variable(&variable.name),
                None => Origin::File { file, text },
            };
            Err(value_error(error.inner(), &path, &written, origin))
        }
    }
}

/// Applies `overrides` to `base`. Tables are merged key by key; all other values are replaced.
fn overlay<'a>(base: &mut DeTable<'a>, overrides: DeTable<'a>) {
    for (key, value) in overrides {
        let old = base.get_mut(&key).map(|old| old.get_mut());
        if let (Some(DeValue::Table(old)), DeValue::Table(new)) = (old, value.get_ref()) {
            overlay(old, new.clone());
        } else {
            base.insert(key, value);
        }
    }
}

fn path_of(error: &serde_path_to_error::Error<Error>) -> Vec<Step<'_>> {
    let steps = error.path().iter().filter_map(|segment| match segment {
        Segment::Map { key } => Some(Step::Key(key)),
        Segment::Seq { index } => Some(Step::Index(*index)),
        Segment::Enum { .. } | Segment::Unknown => None,
    });
    steps.collect()
}

/// Whether the value at `path` comes from the variable.
fn sets(variable: &Variable, path: &[Step]) -> bool {
    let is_in_value = match (&variable.value, path.get(1)) {
        (toml::Value::Table(table), Some(Step::Key(key))) => table.contains_key(*key),
        _ => true,
    };
    path.first() == Some(&Step::Key(&variable.key)) && is_in_value
}

#[cfg(test)]
mod tests {
    use super::*;

    const BGP: &str = "vni = 2\n[bgp]\nasn = 1\npeers = [{address = '192.0.2.1', asn = 2}]";

    fn with_variable(text: &str, name: &str, value: &str) -> Result<Config, String> {
        let variables = Vec::from_iter(Variable::new((name.into(), value.into())));
        let merged = merge(text, Path::new("heddle.toml"), &variables, Table::new());
        merged
            .map(|(config, _)| config)
            .map_err(|problem| problem.to_string())
    }

    #[test]
    fn variable_overrides_one_key_of_a_table() {
        let config = with_variable(BGP, "HEDDLE_BGP", "{asn=7}").unwrap();
        let bgp = config.bgp.unwrap();
        assert_eq!((bgp.asn, bgp.peers.len()), (7, 1));
    }

    #[test]
    fn error_names_the_variable_or_the_line() {
        for (name, value, start) in [
            ("HEDDLE_VNI", "x", "HEDDLE_VNI: \"vni\" cannot be \"x\""),
            ("HEDDLE_BGP", "{asn=x}", "HEDDLE_BGP: \"bgp.asn\""),
            ("HEDDLE_BGP", "{password=hunter2", "HEDDLE_BGP: \"bgp\""),
            ("HEDDLE_KEYS", "hunter2", "HEDDLE_KEYS: \"keys\""),
        ] {
            let error = with_variable(BGP, name, value).unwrap_err();
            assert!(
                error.starts_with(start) && !error.contains("hunter2"),
                "{error}"
            );
        }
        let error = with_variable(&BGP.replace("192.", "x"), "HEDDLE_BGP", "{asn=7}").unwrap_err();
        assert!(
            error.starts_with("heddle.toml: line 4: \"bgp.peers.address\""),
            "{error}"
        );
    }
}
