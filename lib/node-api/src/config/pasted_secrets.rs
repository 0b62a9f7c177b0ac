//! Warnings about secrets with characters that were probably pasted by accident. Such a secret is
//! used as written, because a cluster may already run with it.

use cni::files::Lookalike;

use super::validate::invalid;
use super::{Config, Secret};
use crate::Problem;

/// Returns one warning per affected secret. Warnings reveal only the suspicious character.
pub(super) fn warnings(config: &Config) -> Vec<Problem> {
    let mut warnings = Vec::new();
    let mut check = |key: &str, name: &str, secret: &Secret, others: &str| {
        if let Some(accident) = accident(secret.reveal()) {
            let cause = format!("{name} {accident}, which counts as a part of it");
            warnings.push(invalid(
                key,
                cause,
                format!("remove that, unless {others} it too"),
            ));
        }
    };
    for (number, secret) in (1..).zip(&config.keys) {
        check(
            "keys",
            &format!("secret {number}"),
            secret,
            "the other nodes have",
        );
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

/// Describes what looks accidental in a secret, such as "ends with a space"; `None` if nothing
/// does.
fn accident(secret: &str) -> Option<String> {
    if let Some(found) = Lookalike::find(secret) {
        return Some(format!("contains {found}"));
    }
    let is_quoted = |quote: char| secret.starts_with(quote) && secret.ends_with(quote);
    let accident = if secret.contains(['\n', '\r']) {
        "contains a line break"
    } else if secret.contains('\t') {
        "contains a tab"
    } else if secret.starts_with(' ') {
        "begins with a space"
    } else if secret.ends_with(' ') {
        "ends with a space"
    } else if ['"', '\''].into_iter().any(is_quoted) {
        "is enclosed in a second pair of quotes"
    } else {
        return None;
    };
    Some(accident.to_owned())
}
