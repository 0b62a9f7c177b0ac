//! The text of a configuration file, and the edits that `heddle init`, `join` and `leave` make.

mod edit;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use cni::files::{self, Durability};
use serde::Serialize;
use toml::Table;

use super::assignment::{
    Assignment, DETECTED, GENERATED, NODE_NAME, UNDERLAY, stem_of_generated_name,
};
use super::messages::{parse_toml, shorten, unreadable};
use super::new::{self, example_table, new_configuration, new_key};
use super::{Config, SettingKey, migration};
use crate::Problem;
use crate::host::identity::HostAddresses;

/// A configuration file's text. Setting a key leaves all other lines unchanged.
#[derive(Clone)]
#[allow(missing_debug_implementations, reason = "it contains the gossip keys")]
pub struct ConfigText {
    path: PathBuf,
    text: String,
    table: Table,
}

impl ConfigText {
    /// Reads a file, falling back to [`new_configuration`] if it is missing.
    ///
    /// # Errors
    /// If the file cannot be read, or is not TOML.
    pub fn read(path: &Path) -> Result<Self, Problem> {
        match files::read_text(path) {
            Ok(text) => Self::new(path, migration::migrate(&text, path)?),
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
        let table = parse_toml(&text, path)?;
        Ok(Self {
            path: path.into(),
            text,
            table,
        })
    }

    /// Whether the text is set up for a cluster: it has a membership source other than gossip, or
    /// electors other than the example's.
    pub fn names_cluster(&self) -> bool {
        new::names_cluster(&self.table)
    }

    /// Whether a key is set to something other than the example's value.
    pub fn has_own(&self, key: &str) -> bool {
        new::has_own(&self.table, key)
    }

    /// The keys and tables for which [`Self::has_own`] holds.
    pub fn own_keys(&self) -> impl Iterator<Item = &str> {
        let keys = self.table.keys().map(String::as_str);
        keys.filter(|key| self.has_own(key))
    }

    /// Generates a new gossip key, restores the example's electors, and removes a detected
    /// `underlay`.
    ///
    /// # Errors
    /// See [`Self::set`].
    pub fn forget_cluster(&mut self) -> Result<(), Problem> {
        if self.has_mark(UNDERLAY, DETECTED) {
            self.unset(UNDERLAY)?;
        }
        let mut values = example_table();
        values.retain(|key, _| key == "electors");
        values.insert("keys".into(), vec![new_key().map_err(no_key)?].into());
        self.set(&values)
    }

    /// Sets top-level keys. If the file already sets a key, that line is changed. Otherwise the new
    /// value replaces the key's commented-out example, if there is one.
    ///
    /// # Errors
    /// If parsing the edited text would not yield these values.
    pub fn set(&mut self, values: &Table) -> Result<(), Problem> {
        for (key, value) in values {
            if self.table.get(key) == Some(value) {
                continue;
            }
            self.uncomment_example(key);
            self.edit(&SettingKey::named(key), Some(value))?;
        }
        Ok(())
    }

    /// Sets `underlay` and marks it as detected. [`Self::forget_cluster`] removes a detected value,
    /// but keeps one that the operator set.
    ///
    /// # Errors
    /// See [`Self::set`].
    pub fn set_detected_underlay(&mut self, name: &str) -> Result<(), Problem> {
        self.set(&Table::from_iter([(UNDERLAY.to_owned(), name.into())]))?;
        self.mark(UNDERLAY, DETECTED);
        Ok(())
    }

    /// Marks the `node_name`, if there is one, as generated rather than chosen by the operator.
    pub fn mark_name_as_generated(&mut self) {
        self.mark(NODE_NAME, GENERATED);
    }

    /// Whether `heddle join` generated the `node_name`.
    pub fn has_generated_name(&self) -> bool {
        stem_of_generated_name(&self.table).is_some() && self.has_mark(NODE_NAME, GENERATED)
    }

    fn mark(&mut self, key: &str, mark: &str) {
        if let Some(assignment) = Assignment::find(&self.text, key) {
            assignment.mark(&mut self.text, mark);
        }
    }

    fn has_mark(&self, key: &str, mark: &str) -> bool {
        Assignment::find(&self.text, key).is_some_and(|it| it.has_mark(&self.text, mark))
    }

    /// Comments out the lines that set a top-level key.
    ///
    /// # Errors
    /// See [`Self::set`].
    pub fn unset(&mut self, key: &str) -> Result<(), Problem> {
        let Some(assignment) = Assignment::find(&self.text, key) else {
            return self.remove(&SettingKey::named(key));
        };
        assignment.comment_out(&mut self.text);
        self.table.remove(key);
        Ok(())
    }

    /// Uncomments the first `#key =` line, so that the new value ends up below the comment that
    /// describes the key.
    fn uncomment_example(&mut self, key: &str) {
        let comment = format!("#{key} =");
        let mut lines: Vec<&str> = self.text.split_inclusive('\n').collect();
        let Some(line) = lines.iter_mut().find(|line| line.starts_with(&comment)) else {
            return;
        };
        *line = &line[1..];
        // Discard the change if the key was already set, or if the line belongs to a nested table.
        if let Ok(changed) = Self::new(&self.path, lines.concat())
            && !self.table.contains_key(key)
            && changed.table.contains_key(key)
        {
            *self = changed;
        }
    }

    /// The configuration that the daemon would have with this text.
    ///
    /// # Errors
    /// The first problem or mistake of the configuration.
    pub fn parse(&self, addresses: HostAddresses) -> Result<Config, Problem> {
        // The empty table means that there are no command-line flags.
        let config =
            Config::parse(&self.text, &self.path, Table::new(), addresses).map_err(shorten)?;
        config.check_mistakes()?;
        Ok(config)
    }

    /// The configuration that a command with these `flags` would load, with placeholders for what
    /// `heddle init` or `heddle join` has yet to add.
    pub fn load_with_placeholders(
        &self,
        flags: impl Serialize,
        addresses: HostAddresses,
    ) -> Result<Config, Problem> {
        let mut complete = self.clone();
        if !self.names_cluster() {
            let mut missing = Self::example(&self.path)?.table;
            missing.retain(|key, _| !self.has_own(key));
            complete.set(&missing)?;
        }
        Config::load_text(&complete.text, &self.path, flags, addresses)
    }

    /// The content of the file, with its secrets.
    pub fn reveal(&self) -> &str {
        &self.text
    }

    /// Replaces the file. Only root can read it.
    ///
    /// # Errors
    /// If it cannot be written; the old one is still there.
    pub fn write(&self) -> Result<(), Problem> {
        self.replace_file(|_| Ok(()))
    }

    /// Like [`Self::write`], but an existing file keeps its owner and mode.
    pub fn write_keeping_permissions(&self) -> Result<(), Problem> {
        let Ok(old) = fs::metadata(&self.path) else {
            return self.write();
        };
        self.replace_file(|file| {
            fchown(file, Some(old.uid()), Some(old.gid()))?;
            file.set_permissions(old.permissions())
        })
    }

    fn replace_file(&self, prepare: impl FnOnce(&File) -> io::Result<()>) -> Result<(), Problem> {
        let write = |file: &mut File| {
            prepare(file)?;
            file.write_all(self.text.as_bytes())
        };
        // Write to the target of a symbolic link, so that the link stays. A new file has no
        // canonical path yet, and the write reports any other error.
        let path = self
            .path
            .canonicalize()
            .unwrap_or_else(|_| self.path.clone());
        fs::create_dir_all(path.parent().unwrap_or(&path))
            .and_then(|()| files::replace_with(&path, 0o600, Durability::Fsync, write))
            .map_err(|error| unwritable(&path, &error))
    }
}

fn unwritable(file: &Path, error: &io::Error) -> Problem {
    let problem = Problem::new(file.display(), format!("cannot write it: {error}"));
    match error.kind() {
        // A file that is a mount point cannot be replaced.
        ErrorKind::ReadOnlyFilesystem | ErrorKind::ResourceBusy => problem
            .with_remedy("make its directory a writable mount, or change the file at its source"),
        ErrorKind::PermissionDenied => {
            problem.with_remedy("run this command as root; if you did, see `lsattr` for the file")
        }
        _ => problem,
    }
}

fn no_key(error: io::Error) -> Problem {
    Problem::new("kernel", format!("cannot read random numbers: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::new::EXAMPLE;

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
            "# Mine.\nkeys = [\"b\"]\nnames_port = 1\nnames = true\nvni = 2\n[bgp]\nvni = 3\n";
        assert_eq!(file.text, expected);
    }

    #[test]
    fn detected_underlay_is_forgotten_but_the_operators_stays() {
        let mut file = text("# Uplink.\r\n#underlay = 'eth0'\r\n");
        for name in ["wg0", "wg1"] {
            file.set_detected_underlay(name).unwrap();
            let line = format!("underlay = \"{name}\" {DETECTED}");
            assert_eq!(file.text, format!("# Uplink.\r\n{line}\r\n"));
            file.forget_cluster().unwrap();
            assert!(file.text.contains(&format!("# Uplink.\r\n#{line}\r\n")));
            file = text(&format!("# Uplink.\r\n#{line}\r\n"));
        }
        file.set(&toml::from_str("underlay = 'eth1'").unwrap())
            .unwrap();
        file.forget_cluster().unwrap();
        assert!(file.has_own(UNDERLAY));
    }

    #[test]
    fn only_own_electors_or_another_source_name_a_cluster() {
        assert!(!text(EXAMPLE).names_cluster() && !text("underlay = 'eth1'").names_cluster());
        for own in ["electors = ['n1']", "membership = 'etcd'"] {
            assert!(text(own).names_cluster(), "{own}");
        }
    }
}
