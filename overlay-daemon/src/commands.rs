//! Feature code that CLI commands call directly, outside a running daemon.

pub use gossip::Arrival;
pub use gossip::transit::is_private;
use node_api::Problem;
use node_api::config::{Config, Encryption, MembershipKind};
use node_api::tunnels::EncryptionMode;

pub use crate::core::Cleanup;
pub use crate::daemon::cleanup::{CleanupError, check_cleanup, cleanup};
pub use crate::daemon::free_ports::{check_ports, check_tunnel_port};
pub use crate::daemon::reload::check_change_offline;
pub use crate::dns::{keep_sockets, remove_idle_dns_link};
pub use crate::gate::{GateError, remove_gate};
pub use crate::join::{
    Admission, AdmittedAs, CLUSTER_KEYS, Introduction, InvalidToken, Token, TunnelNeed,
    VpnToIssuer, find_public_address, preview_admission, request_admission, vpn_to_issuer,
};
pub use crate::membership::etcd::{Imported, import_flannel};
pub use crate::membership::gossip::{
    InstallationState, begin_installation, end_installation, installation_state, resolve_reach,
};
use crate::membership::{etcd, static_file};
use crate::multicast;
pub use crate::overlay::wireguard::demand::{has_wireguard, write_marker as write_tunnel_marker};
use crate::overlay::wireguard::fail_closed;

/// Checks the content of the files that the membership source reads.
///
/// # Errors
/// Returns the first problem found.
pub fn check_membership_files(config: &Config) -> Result<(), Problem> {
    match (config.membership, &config.kubeconfig) {
        (MembershipKind::Static, _) => static_file::check(config),
        (MembershipKind::Etcd, _) => etcd::check_tls(config),
        (MembershipKind::Kubernetes, Some(file)) => k8s_client::check_kubeconfig(file),
        (MembershipKind::Kubernetes | MembershipKind::Gossip, _) => Ok(()),
    }
}

/// Creates the kernel objects that block unencrypted pod traffic. With `encryption = "required"`,
/// also removes the multicast port, which would bypass them.
pub fn block_unencrypted(config: &Config) -> Result<(), Problem> {
    fail_closed::apply_at_start(config, EncryptionMode::stored(config))?;
    if config.encryption == Encryption::Required {
        multicast::remove()?;
    }
    Ok(())
}
