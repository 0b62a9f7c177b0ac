//! Tells the operator about files that still contain a cluster secret after `leave` or `uninstall`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use cli_common::output::{Result, print};
use cni::files;
use node_api::config::{Config, Secret};
use overlay_daemon::inspect::applied_keys;

/// A node's secrets, and the directories to search for them. An operator may have left a backup of
/// the node's files in these directories.
pub struct KeptSecrets {
    secrets: Vec<String>,
    directories: BTreeSet<PathBuf>,
}

impl KeptSecrets {
    /// Reads the secrets from the configuration and the node's state. Call this before the state is
    /// removed.
    pub fn new(config: &Config, file: &Path) -> Self {
        // If the state is damaged, search only for the secrets in the configuration.
        let rotated = applied_keys(config).unwrap_or_default();
        let rotated = rotated.iter().map(|key| key.reveal());
        let secrets = config.secrets().map(Secret::reveal).chain(rotated);
        let directories = file.parent().into_iter().chain([&*config.state_dir]);
        Self {
            secrets: secrets
                .filter(|secret| secret.len() >= Secret::RECOGNIZABLE_LENGTH)
                .map(str::to_owned)
                .collect(),
            directories: directories.map(Path::to_owned).collect(),
        }
    }

    pub fn print(&self) -> Result<()> {
        self.files().try_for_each(|path| {
            let path = path.to_string_lossy();
            print(&format!(
                "kept {}, which has a secret of the cluster: delete it unless you need it",
                base::escape(&path)
            ))
        })
    }

    fn files(&self) -> impl Iterator<Item = PathBuf> {
        let entries = self.directories.iter().flat_map(fs::read_dir).flatten();
        let paths = entries.flatten().map(|entry| entry.path());
        paths.filter(|path| {
            let content = files::read(path).unwrap_or_default();
            let text = String::from_utf8_lossy(&content);
            self.secrets.iter().any(|secret| text.contains(secret))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_with_a_secret_are_named() {
        const KEY: &str = "the secret of this cluster";
        let directory = tempfile::tempdir().unwrap();
        let text = format!("keys = [{KEY:?}]\nstate_dir = {:?}", directory.path());
        let backup = directory.path().join("heddle.toml.bak");
        fs::write(&backup, &text).unwrap();
        fs::write(directory.path().join("notes"), "no key").unwrap();
        let config: Config = toml::from_str(&text).unwrap();
        let kept = KeptSecrets::new(&config, &directory.path().join("heddle.toml"));
        assert_eq!(Vec::from_iter(kept.files()), [backup]);
    }
}
