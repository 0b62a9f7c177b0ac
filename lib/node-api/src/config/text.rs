//! The changes that `heddle init`, `join` and `leave` make to the text of a configuration.
//!
//! A change replaces the lines of one key. The new text is then parsed and compared with the
//! expected values, so that an unusual layout of the file causes an error instead of a wrong
//! configuration.
//!
//! The *example* is `conf/heddle.toml`, with which a new file starts. Its electors are
//! placeholders, so a file that still has them belongs to no cluster.

use std::io;
use std::path::{Path, PathBuf};

use cni::files::{self, Durability};
use toml::Table;

use super::messages::{shorten, syntax_error, unreadable};
use super::new::{EXAMPLE, new_configuration, new_key};
use super::{Config, former_names};
use crate::Problem;
use crate::host::identity::HostAddresses;

const UNDERLAY: &str = "underlay";
/// Ends the line of an `underlay` that belongs to the cluster, and not to the host.
const DETECTED: &str = "# detected by `heddle join`";

/// The text of a configuration file, in which keys can be set without a change to the other lines.
#[derive(Clone)]
#[allow(missing_debug_implementations, reason = "it contains the gossip keys")]
pub struct ConfigText {
    path: PathBuf,
    text: String,
    table: Table,
}

impl ConfigText {
    /// Reads a file. If it is missing, the text is that of [`new_configuration`].
    ///
    /// # Errors
    /// If the file cannot be read, or is not TOML.
    pub fn read(path: &Path) -> Result<Self, Problem> {
        match files::read_text(path) {
            Ok(text) => Self::new(path, text),
            Err(error) if files::is_missing(&error) => Self::example(path),
            Err(error) => Err(unreadable(path, &error)),
        }
    }

    /// The example configuration with a new key, for the file at `path`.
    ///
    /// # Errors
    /// If the kernel provides no random numbers.
    pub fn example(path: &Path) -> Result<Self, Problem> {
        Self::new(path, new_configuration().map_err(no_key)?)
    }

    fn new(path: &Path, text: String) -> Result<Self, Problem> {
        let mut table = toml::from_str(&text).map_err(|error| syntax_error(&error, &text, path))?;
        former_names::rename(&mut table, path)?;
        Ok(Self {
            path: path.into(),
            text,
            table,
        })
    }

    /// Whether the text names a cluster: by another membership source than gossip, or by other
    /// electors than those of the example.
    pub fn names_cluster(&self) -> bool {
        self.has_own("membership") || self.has_own("electors")
    }

    /// Whether a key is set, and not to the value in the example.
    pub fn has_own(&self, key: &str) -> bool {
        let value = self.table.get(key);
        value.is_some() && value != example_table().get(key)
    }

    /// Sets a new gossip key, and the electors of the example. Removes a detected `underlay`.
    ///
    /// # Errors
    /// As [`Self::set`].
    pub fn forget_cluster(&mut self) -> Result<(), Problem> {
        let lines: Vec<&str> = self.text.lines().collect();
        if find_assignment(&lines, UNDERLAY).is_some_and(|index| lines[index].ends_with(DETECTED)) {
            self.unset(UNDERLAY)?;
        }
        let mut values = example_table();
        values.retain(|key, _| key == "electors");
        values.insert("keys".into(), vec![new_key().map_err(no_key)?].into());
        self.set(&values)
    }

    /// Sets keys outside of tables. Each replaces its line, or else the comment that shows it.
    ///
    /// # Errors
    /// If the new text would not have exactly these changes.
    pub fn set(&mut self, values: &Table) -> Result<(), Problem> {
        for (key, value) in values {
            if self.table.get(key) == Some(value) {
                continue;
            }
            let mut expected = self.table.clone();
            expected.insert(key.clone(), value.clone());
            self.replace_line(key, &format!("{key} = {value}"), &expected)?;
        }
        Ok(())
    }

    /// Sets `underlay` until [`Self::forget_cluster`], which keeps a value of the operator.
    ///
    /// # Errors
    /// As [`Self::set`].
    pub fn set_detected_underlay(&mut self, name: &str) -> Result<(), Problem> {
        let value = toml::Value::from(name);
        let line = format!("{UNDERLAY} = {value} {DETECTED}");
        let mut expected = self.table.clone();
        expected.insert(UNDERLAY.to_owned(), value);
        self.replace_line(UNDERLAY, &line, &expected)
    }

    /// Turns the line of a key into a comment.
    ///
    /// # Errors
    /// As [`Self::set`].
    pub fn unset(&mut self, key: &str) -> Result<(), Problem> {
        let mut expected = self.table.clone();
        match expected.remove(key) {
            Some(value) => self.replace_line(key, &format!("#{key} = {value}"), &expected),
            None => Ok(()),
        }
    }

    /// Replaces the lines of `key` by `line`, if the text then has exactly the `expected` values.
    fn replace_line(&mut self, key: &str, line: &str, expected: &Table) -> Result<(), Problem> {
        match Self::new(&self.path, with_line(&self.text, key, line)) {
            Ok(changed) if changed.table == *expected => {
                *self = changed;
                Ok(())
            }
            // A syntax error is not passed on: it would describe a text that the operator has never
            // seen.
            _ => Err(
                Problem::new(self.path.display(), format!("cannot change {key:?} in it"))
                    .with_remedy("remove this key from the file"),
            ),
        }
    }

    /// The configuration that the daemon would have with this text.
    ///
    /// # Errors
    /// The first problem or mistake of the configuration.
    pub fn parse(&self, addresses: HostAddresses) -> Result<Config, Problem> {
        // The empty table stands for no options of the command line.
        let config =
            Config::parse(&self.text, &self.path, Table::new(), addresses).map_err(shorten)?;
        config.check_mistakes()?;
        Ok(config)
    }

    /// Replaces the file. Only root can read it.
    ///
    /// # Errors
    /// If it cannot be written; the old one is still there.
    pub fn write(&self) -> Result<(), Problem> {
        // Write to the target of a symbolic link, so that the link stays. A new file has no
        // canonical path yet, and the write reports any other error.
        let path = self
            .path
            .canonicalize()
            .unwrap_or_else(|_| self.path.clone());
        std::fs::create_dir_all(path.parent().unwrap_or(&path))
            .and_then(|()| files::replace(&path, self.text.as_bytes(), 0o600, Durability::Fsync))
            .map_err(|error| Problem::new(path.display(), format!("cannot write it: {error}")))
    }
}

fn no_key(error: io::Error) -> Problem {
    Problem::new("kernel", format!("cannot read random numbers: {error}"))
}

fn example_table() -> Table {
    // The example is a constant, and valid.
    toml::from_str(EXAMPLE).unwrap_or_default()
}

/// The text with `line` in place of the lines that set `key`, or else of the comment that shows it.
/// Without both, `line` is put first, where it is outside of all tables.
fn with_line(text: &str, key: &str, line: &str) -> String {
    let mut lines: Vec<&str> = text.lines().collect();
    let first =
        find_assignment(&lines, key).or_else(|| find_assignment(&lines, &format!("#{key}")));
    match first {
        Some(first) => {
            let last = last_line_of_value(&lines, first);
            lines.splice(first..=last, [line]);
        }
        None => lines.insert(0, line),
    }
    lines.join("\n") + "\n"
}

/// The index of the first line outside of tables that begins with `name =`.
fn find_assignment(lines: &[&str], name: &str) -> Option<usize> {
    let mut outside_of_tables = lines.iter().take_while(|line| !line.starts_with('['));
    outside_of_tables.position(|line| {
        let rest = line.trim_start().strip_prefix(name);
        rest.is_some_and(|rest| rest.trim_start().starts_with('='))
    })
}

/// The index of the last line of the assignment that begins at `first`: the earliest one with which
/// it is complete TOML.
fn last_line_of_value(lines: &[&str], first: usize) -> usize {
    let is_complete =
        |last: &usize| toml::from_str::<Table>(&lines[first..=*last].join("\n")).is_ok();
    (first..lines.len()).find(is_complete).unwrap_or(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> ConfigText {
        ConfigText::new(Path::new("heddle.toml"), text.into()).unwrap()
    }

    #[test]
    fn only_the_lines_of_the_keys_change() {
        let mut file = text(
            "# Mine.\nkeys = [\n  \"a\",\n]\nnames_port = 1\n#names = false\n[bgp]\nvni = 3\n",
        );
        let values = toml::from_str("keys = ['b']\nnames = true\nvni = 2").unwrap();
        file.set(&values).unwrap();
        let expected =
            "vni = 2\n# Mine.\nkeys = [\"b\"]\nnames_port = 1\nnames = true\n[bgp]\nvni = 3\n";
        assert_eq!(file.text, expected);
    }

    #[test]
    fn only_own_electors_or_another_source_name_a_cluster() {
        assert!(!text(EXAMPLE).names_cluster() && !text("underlay = 'eth1'").names_cluster());
        for own in ["electors = ['n1']", "peers = ['n1']", "membership = 'etcd'"] {
            assert!(text(own).names_cluster(), "{own}");
        }
    }
}
