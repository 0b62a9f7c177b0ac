//! Reads or creates the configuration file. Both work even if the host is not in a cluster yet.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use cli_common::output::{Failure, Result};
use node_api::config::{Config, ConfigText, MembershipKind, new_configuration};
use node_api::state_files;
use node_host::host_addresses;

use crate::settings::{Settings, UNIT_CONFIG};

/// Loads the effective configuration, even if the host isn't in a cluster yet.
pub fn effective(settings: &Settings) -> Result<Config> {
    let text = settings.read_text()?;
    if text.names_cluster() {
        return settings.load();
    }
    check_not_kubernetes(settings, &text)?;
    text.load_with_placeholders(settings, host_addresses)
        .map_err(Failure::configuration)
}

/// Fails if Kubernetes manages this node's settings. The command may be running in Heddle's pod, or
/// directly on the node. The node has no configuration file, so we recognise it by a file in the
/// daemon's state directory.
pub fn check_not_kubernetes(settings: &Settings, text: &ConfigText) -> Result<()> {
    let has_state = state_files::KUBERNETES
        .path(&Config::default().state_dir)
        .exists();
    let is_on_node =
        has_state && settings.config == Path::new(UNIT_CONFIG) && !text.names_cluster();
    if is_on_node
        || settings
            .load()
            .is_ok_and(|config| config.membership == MembershipKind::Kubernetes)
    {
        return Err(Failure::configuration(
            "on Kubernetes, the settings come from the Helm chart or the ConfigMap: run `helm upgrade heddle CHART --reset-then-reuse-values --set config.KEY=VALUE`; for a daemon outside a pod, use `heddle config set --force`",
        ));
    }
    Ok(())
}

/// Creates the file with a new gossip key. Does not replace an existing file.
pub fn create(path: &Path) -> Result<()> {
    let failed = |error: io::Error| {
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => ": run this command as root, with sudo",
            _ => "",
        };
        Failure::new(format!("cannot create {}: {error}{remedy}", path.display()))
    };
    let text = new_configuration()?;
    fs::create_dir_all(path.parent().unwrap_or(path)).map_err(failed)?;
    // Only the owner may read the file, since it contains the gossip key.
    let mut file = fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)
}
