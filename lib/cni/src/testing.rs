//! Test plugins: shell scripts that record their calls.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

/// A temporary directory with test plugins in `bin/`.
pub(crate) struct PluginDir(TempDir);

impl PluginDir {
    pub(crate) fn new() -> Self {
        PluginDir(TempDir::new().unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn bin(&self) -> PathBuf {
        self.path().join("bin")
    }

    /// Creates the plugin `name`. It records its environment and its stdin and then executes
    /// `script`, in which `$command` is the value of `CNI_COMMAND`.
    pub(crate) fn create(&self, name: &str, script: &str) -> PathBuf {
        let file = self.bin().join(name);
        let dir = self.path().display();
        let text = format!(
            "#!/bin/sh\ncommand=$CNI_COMMAND\necho \"$command {name}\" >> {dir}/calls\n\
             env | grep ^CNI_ | sort > {dir}/$command.{name}.env\ncat > {dir}/$command.{name}.stdin\n{script}\n"
        );
        self.file(&format!("bin/{name}"), &text);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        file
    }

    /// Writes the file `name` and creates its parent directories.
    pub(crate) fn file(&self, name: &str, text: &str) {
        let file = self.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    /// Returns and clears the list of calls, each as `COMMAND name`.
    pub(crate) fn take_calls(&self) -> Vec<String> {
        let file = self.path().join("calls");
        // The file is missing if no plugin has been called since the last time.
        let text = fs::read_to_string(&file).unwrap_or_default();
        let _ = fs::remove_file(file);
        text.lines().map(str::to_owned).collect()
    }

    /// The configuration that the plugin received in its last call with `command`.
    pub(crate) fn stdin(&self, command: &str, name: &str) -> Value {
        let file = self.path().join(format!("{command}.{name}.stdin"));
        serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
    }

    /// The `CNI_` variables of the plugin in its last call with `command`.
    pub(crate) fn env(&self, command: &str, name: &str) -> Vec<String> {
        let file = self.path().join(format!("{command}.{name}.env"));
        let text = fs::read_to_string(file).unwrap();
        text.lines().map(str::to_owned).collect()
    }
}
