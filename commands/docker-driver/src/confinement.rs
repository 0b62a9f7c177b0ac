//! Keeps an old dockerd from resolving outside names for an internal container.
//!
//! Before version 26, dockerd forwards an internal container's queries to the host's loopback
//! resolver, from the host's namespace (CVE-2024-29018). The host intercepts the queries that
//! [`queries`](super::queries) has marked. This table keeps all others from reaching Docker's
//! resolver: TCP queries, and queries sent to the resolver's real port.

use std::sync::atomic::{AtomicBool, Ordering};

use netlink::nft::{Expr, Family, Handle, Hook, Op, Table, Transaction};
use node_host::resolver_files::configured_servers;

use super::container::Container;
use super::error::Error;
use super::queries::RESOLVER;

const TABLE: Table = Table::new(Family::Inet, "heddle_internal");
const INPUT: &str = "input";
const FIRST_SAFE_VERSION: u32 = 26;

#[derive(Debug, Default)]
pub struct Confinement {
    /// False while the version is unknown: Docker's API does not respond while containers start at
    /// boot.
    is_docker_safe: AtomicBool,
}

impl Confinement {
    pub fn set_docker_version(&self, version: &str) {
        self.is_docker_safe
            .store(is_safe(version), Ordering::Relaxed);
    }

    /// Adds the table to a container whose queries may leak, and deletes it from any other. Does
    /// nothing if the container's namespace does not exist.
    pub fn apply(&self, container: &Container) -> Result<(), Error> {
        let Some(netns) = container.first().sandbox()? else {
            return Ok(());
        };
        // `--dns` servers are queried from inside the container, where its networks' rules apply.
        let chosen_servers = &container.first().details.dns;
        let may_leak = container.is_internal()
            && !self.is_docker_safe.load(Ordering::Relaxed)
            && chosen_servers.as_ref().is_none_or(Vec::is_empty);
        let mut nft = Handle::in_netns(&netns)?;
        nft.commit_with_retry(TABLE, |nft, transaction| {
            // Read the generation first, so that a change after `has_table` fails the commit and
            // triggers a retry.
            let generation = nft.generation()?;
            let exists = nft.has_table(TABLE)?;
            if exists && !may_leak {
                transaction.require_generation(generation);
                transaction.delete_table();
            }
            // Keep an existing table even if the host's resolver changes: Docker goes on using the
            // resolver that was configured when the container started.
            if !exists && may_leak && has_loopback_resolver() {
                transaction.require_generation(generation);
                fill(transaction);
            }
            Ok(())
        })?;
        Ok(())
    }
}

/// Whether this version of dockerd has the fix. A version that does not begin with a number counts
/// as unsafe.
fn is_safe(version: &str) -> bool {
    let major = version
        .split('.')
        .next()
        .and_then(|digits| digits.parse().ok());
    major.is_some_and(|major: u32| major >= FIRST_SAFE_VERSION)
}

/// Whether the host uses a name server on a loopback address.
fn has_loopback_resolver() -> bool {
    let servers = configured_servers();
    servers.iter().any(|server| server.ip().is_loopback())
}

/// Creates the table. It uses the `input` hook, which also sees traffic sent by packet sockets.
fn fill(transaction: &mut Transaction) {
    transaction.add_table();
    transaction.add_base_chain(INPUT, Hook::LATE_INPUT);
    // Accept only DNS messages that carry the repeat mark set by `queries`. Reject TCP, and drop
    // all other UDP.
    for rule in [
        Expr::dns_message_to_be_repeated().then(Expr::accept()),
        Expr::reject_tcp(),
        Expr::udp().then(Expr::drop_packet()),
    ] {
        let to_resolver = Expr::destination(RESOLVER.into(), Op::Equal);
        transaction.add_rule(INPUT, to_resolver.then(rule), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_version_from_26_is_safe() {
        for version in ["26.0.0", "28.5.2+dfsg4", "100.1"] {
            assert!(is_safe(version), "{version}");
        }
        for version in ["20.10.24+dfsg1", "25.0.4", "dev", ""] {
            assert!(!is_safe(version), "{version}");
        }
    }
}
