//! Warns about secrets with leading or trailing whitespace. Secrets are never printed, so the
//! operator would not notice the whitespace otherwise. We don't trim it, because a running cluster
//! may already use the secret as written.

use super::validate::invalid;
use super::{Config, Secret};
use crate::Problem;

pub(super) fn warnings(config: &Config) -> Vec<Problem> {
    let mut warnings = Vec::new();
    let mut check = |key: &str, name: &str, secret: &Secret, others: &str| {
        if secret.reveal().trim() != secret.reveal() {
            let cause = format!(
                "{name} begins or ends with a space or a line break, which counts as a part of it"
            );
            let remedy = format!("remove that, unless {others} it too");
            warnings.push(invalid(key, cause, remedy));
        }
    };
    for (number, secret) in (1..).zip(&config.keys) {
        let name = format!("secret {number}");
        check("keys", &name, secret, "the other nodes have");
    }
    if let Some(password) = &config.etcd_password {
        check("etcd_password", "the password", password, "etcd has");
    }
    for peer in config.bgp.iter().flat_map(|bgp| &bgp.peers) {
        if let Some(password) = &peer.password {
            let name = format!("the password for {}", peer.address);
            check("bgp.peers.password", &name, password, "the peer has");
        }
    }
    warnings
}
