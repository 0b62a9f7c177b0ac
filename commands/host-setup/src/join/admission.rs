//! Applies the node name and checks the encryption settings in the issuer's admission. Used by both
//! `first_join` and `rejoin`.

use std::env;

use cli_common::output::{Result, print, print_error};
use node_api::Problem;
use node_api::config::{Config, ConfigText, EncryptionLevel};
use overlay_daemon::commands::{Admission, AdmittedAs, Introduction, TunnelNeed};
use overlay_daemon::inspect::Uplink;
use toml::Table;

use crate::draft::string_array;
use crate::settings::Settings;
use crate::tunnels::{self, ENCRYPTION, TRUSTED_NETWORKS};

/// Whether the node name comes from the hostname, because the operator didn't choose one.
pub fn is_host_name(text: &ConfigText, settings: &Settings) -> bool {
    settings.node_name.is_none()
        && (!text.has_own("node_name") || text.has_generated_name())
        && env::var_os("HEDDLE_NODE_NAME").is_none()
}

/// If the issuer assigned a different name than we requested, adds that name to the admission's
/// settings. Tells the operator if this host was renamed or replaces a node.
pub fn accept_name(host: &Introduction, admission: &mut Admission) -> Result<()> {
    let wanted = &host.node_name;
    let name = &admission.node_name;
    if name != wanted {
        // Don't suggest `heddle forget`: the other host may never have become a node, and that
        // command would then not know the name.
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

/// Why this host needs WireGuard in the cluster, if it does. Fails if the host needs WireGuard but
/// cannot start it.
pub fn check_tunnels(
    config: &Config,
    uplink: &Uplink,
    admission: &Admission,
) -> std::result::Result<Option<TunnelNeed>, Problem> {
    let need = admission.tunnel_need(&uplink.trust, &uplink.endpoints)?;
    if let Some(need) = need {
        tunnels::check_possible(config, &uplink.trust, need, tunnels::TRUST_AT_JOIN)?;
    }
    Ok(need)
}

/// Removes the issuer's encryption settings from `admission`, unless they are stronger than this
/// host's. The issuer's settings may be out of date, so they must not weaken this host's
/// encryption.
pub fn keep_encryption(own: &Config, admission: &mut Admission) {
    let is_member = admission.admitted_as == Some(AdmittedAs::Member);
    for warning in drop_weaker_settings(own, is_member, &mut admission.settings) {
        print_error(&format!("warning: {warning}"));
    }
}

/// Removes from the issuer's `settings` the encryption settings that this host must not adopt.
/// Returns a warning if the issuer's `trusted_networks` is dropped and differs from this host's,
/// and another if the issuer encrypts less.
fn drop_weaker_settings(own: &Config, is_member: bool, settings: &mut Table) -> Vec<String> {
    let mut warnings = Vec::new();
    let own_level = own.encryption_level();
    let own_list = own.trusted_networks.as_deref().map(string_array);
    // Adopt the issuer's `trusted_networks` only on a host that is not a member yet and has no list
    // of its own.
    if (is_member || own_list.is_some())
        && let Some(offered) = settings.remove(TRUSTED_NETWORKS)
        && own_list.as_ref() != Some(&offered)
    {
        warnings.push(format!(
            "the token's issuer has trusted_networks = {offered}, but this host keeps its own: fix the issuer or, if its value is right, run `heddle config set trusted_networks '{offered}'`"
        ));
    }
    let Some(offered) = EncryptionLevel::in_settings(settings) else {
        return warnings;
    };
    if offered < own_level {
        let remedy = match own_level {
            EncryptionLevel::Required => "`heddle config set --force encryption auto`",
            _ => "`heddle config set trusted_networks LIST`",
        };
        warnings.push(format!(
            "the token's issuer encrypts less, but this host keeps its stronger setting: fix the issuer or, if its setting is right, run {remedy}"
        ));
    }
    // If this host's file has `trusted_networks`, that list overrides the issuer's "preferred", so
    // adopting "preferred" would have no effect.
    let is_overridden = offered == EncryptionLevel::Preferred && own_list.is_some();
    if offered <= own_level || is_overridden {
        settings.remove(ENCRYPTION);
    }
    warnings
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;
    use node_api::config::Encryption;

    use super::*;

    /// The keys that a member adopts from `offered`, and the number of warnings.
    fn adopted(own: &Config, offered: &str) -> (String, usize) {
        let mut settings = offered.parse().unwrap();
        let warnings = drop_weaker_settings(own, true, &mut settings);
        (settings.keys().join(" "), warnings.len())
    }

    #[test]
    fn member_adopts_only_stronger_encryption() {
        let mut own = Config::default();
        let [ignored, declined, taken] =
            [("", 0), ("", 1), (ENCRYPTION, 0)].map(|(keys, count)| (keys.to_owned(), count));
        assert_eq!(adopted(&own, "encryption = 'off'"), ignored);
        assert_eq!(adopted(&own, "encryption = 'preferred'"), taken);
        assert_eq!(adopted(&own, "trusted_networks = ['0.0.0.0/0']"), declined);
        own.trusted_networks = Some(Vec::new());
        assert_eq!(adopted(&own, "encryption = 'off'"), declined);
        assert_eq!(adopted(&own, "encryption = 'preferred'"), ignored);
        assert_eq!(adopted(&own, "encryption = 'required'"), taken);
        own.encryption = Encryption::Required;
        assert_eq!(adopted(&own, "encryption = 'preferred'"), declined);
    }
}
