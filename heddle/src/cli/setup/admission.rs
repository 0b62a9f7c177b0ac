//! The node name and the encryption with which a host is admitted, at its first join or a later
//! one.

use std::env;

use cli_common::output::{Result, print, print_error};
use node_api::config::{Config, ConfigText, Encryption};
use overlay_daemon::commands::{Admission, AdmittedAs, Introduction};

use crate::cli::Settings;

pub const ENCRYPTION: &str = "encryption";

/// Whether the operator has written no name.
pub fn is_host_name(text: &ConfigText, settings: &Settings) -> bool {
    settings.node_name.is_none()
        && (!text.has_own("node_name") || text.has_generated_name())
        && env::var_os("HEDDLE_NODE_NAME").is_none()
}

/// Adds a new name to the settings, and says what has become of the node with the wanted one.
pub fn accept_name(host: &Introduction, admission: &mut Admission) -> Result<()> {
    let wanted = &host.node_name;
    let name = &admission.node_name;
    if name != wanted {
        // The other host may never have become a node, and then `heddle forget` does not know it.
        print(&format!(
            "another host is named {wanted}, or has just tried to join under that name\n\
             this host joins as {name}\n\
             to replace that host, run `heddle leave`, then join with --node-name {wanted}"
        ))?;
        admission
            .settings
            .insert("node_name".into(), name.as_str().into());
    }
    if admission.admitted_as == Some(AdmittedAs::Successor) {
        print(&format!(
            "this host replaces the node {name}, which is not responding"
        ))?;
    }
    Ok(())
}

/// Removes a value of `encryption` that is lower than the host's. The issuer may be outdated.
pub fn keep_encryption(own: &Config, admission: &mut Admission) {
    let Some(offered) = admission.settings.get(ENCRYPTION).cloned() else {
        return;
    };
    let is_sufficient = |level: Encryption| level >= own.encryption;
    if !offered.clone().try_into().is_ok_and(is_sufficient) {
        admission.settings.remove(ENCRYPTION);
        print_error(&format!(
            "warning: the token's issuer has encryption = {offered}, but this host keeps its stronger value: fix the issuer or, if its value is right, run `heddle config set --force encryption {offered}`"
        ));
    }
}
