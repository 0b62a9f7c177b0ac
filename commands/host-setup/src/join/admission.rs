//! Adjusts the node name and encryption level that a host is admitted with, on its first join or a
//! later one.

use std::env;

use cli_common::output::{Result, print, print_error};
use node_api::config::{Config, ConfigText, Encryption};
use overlay_daemon::commands::{Admission, AdmittedAs, Introduction};

use crate::settings::Settings;

pub const ENCRYPTION: &str = "encryption";

/// Whether the node name comes from the hostname, because the operator didn't choose one.
pub fn is_host_name(text: &ConfigText, settings: &Settings) -> bool {
    settings.node_name.is_none()
        && (!text.has_own("node_name") || text.has_generated_name())
        && env::var_os("HEDDLE_NODE_NAME").is_none()
}

/// Stores the name that the issuer assigned if it differs from the requested one, and tells the
/// operator if this host was renamed or replaces a node.
pub fn accept_name(host: &Introduction, admission: &mut Admission) -> Result<()> {
    let wanted = &host.node_name;
    let name = &admission.node_name;
    if name != wanted {
        // The other host may never have become a node, in which case `heddle forget` won't know it.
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

/// Drops the issuer's `encryption` value if it's weaker than this host's, since the issuer may be
/// out of date.
pub fn keep_encryption(own: &Config, admission: &mut Admission) {
    let Some(offered) = admission.settings.get(ENCRYPTION).cloned() else {
        return;
    };
    let is_sufficient =
        |level: Encryption| level == Encryption::Required || level == own.encryption;
    if !offered.clone().try_into().is_ok_and(is_sufficient) {
        admission.settings.remove(ENCRYPTION);
        print_error(&format!(
            "warning: the token's issuer has encryption = {offered}, but this host keeps its stronger value: fix the issuer or, if its value is right, run `heddle config set --force encryption {offered}`"
        ));
    }
}
