//! Records this node's name and addresses whenever it may use its CIDRs, and stops a clone from
//! using the original's `nodes_file` entry.

use std::convert::Infallible;
use std::time::Duration;

use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::host::identity::{StoredIdentity, listed_original};
use node_host::host_addresses;
use node_host::state_file::{self, IfDamaged};

use super::source::{Membership, OwnNode, SourceInputs, publish_problem};
use crate::core::State;
use crate::core::state_files::{self, WriteRetry};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Delays startup while this host may be a clone of another node: its stored identity and its entry
/// in `nodes_file` name an address that the host doesn't have. If a clone started, its BGP
/// announcements and WireGuard handshakes would divert the original node's traffic.
pub(super) async fn wait_for_listed_address(SourceInputs { config, out, .. }: &SourceInputs) {
    let name = &config.node_name;
    while let Some(address) =
        listed_original(&config.state_dir, name, &config.nodes_file, host_addresses)
    {
        let cause = format!(
            "this host has the state of the node at {address}, but not that address: it is a clone with the same name, or its address has changed"
        );
        let remedy = format!(
            "give a clone its own name and its own entry in {}; otherwise correct the entry, or remove {} if a router translates the address",
            config.nodes_file.display(),
            StoredIdentity::path(&config.state_dir).display()
        );
        publish_problem(out, Problem::new(name, cause).with_remedy(remedy));
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Saves this node's name and addresses after each change, as long as it may assign addresses. A
/// host that starts with a copy of the file sees that its own addresses differ, and so knows that
/// it may be a clone.
pub(super) async fn record(config: Config, state: State) -> Infallible {
    // In Kubernetes, kubelet determines the name.
    if config.membership == MembershipKind::Kubernetes {
        match std::future::pending::<Infallible>().await {}
    }
    let mut membership = state.watch::<Membership>();
    let mut endpoints = state.shared::<OwnNode>().endpoints.subscribe();
    let mut stored = StoredIdentity::load(&config.state_dir);
    let mut retry = WriteRetry::default();
    loop {
        let current = StoredIdentity {
            name: config.node_name.clone(),
            endpoints: endpoints.borrow_and_update().clone(),
        };
        let is_member = membership.borrow_and_update().may_assign_addresses;
        let is_outdated = stored.as_ref() != Some(&current) || retry.is_pending();
        if is_member && !current.endpoints.is_empty() && is_outdated {
            let written = store(&config, &current).await;
            retry.record(written);
            stored = Some(current);
        }
        tokio::select! {
            Ok(()) = membership.changed() => {}
            Ok(()) = endpoints.changed() => {}
            () = retry.due() => {}
        }
    }
}

async fn store(config: &Config, identity: &StoredIdentity) -> Result<(), Problem> {
    let path = StoredIdentity::path(&config.state_dir);
    // Load only to set a damaged file aside, so that it isn't overwritten.
    state_file::load::<StoredIdentity>(&path, IfDamaged::SetAside);
    let written = state_files::write_json(&path, identity).await;
    written.map_err(|error| {
        let cause = format!("cannot store the node's name: {error}");
        Problem::new(path.display(), cause)
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failed_write_is_repeated() {
        let root = tempfile::tempdir().unwrap();
        let config = Config {
            membership: MembershipKind::Static,
            state_dir: root.path().join("state"),
            ..Config::default()
        };
        std::fs::write(&config.state_dir, "").unwrap();
        let state = State::new(&config, &[]);
        let membership = state.output::<Membership>();
        membership.send_modify(|membership| membership.may_assign_addresses = true);
        let own = state.shared::<OwnNode>();
        own.endpoints.send_replace(vec![[192, 0, 2, 1].into()]);
        tokio::spawn(record(config.clone(), state));
        sleep(Duration::from_secs(1)).await;

        std::fs::remove_file(&config.state_dir).unwrap();
        sleep(state_files::RETRY_DELAY).await;
        assert!(StoredIdentity::load(&config.state_dir).is_some());
    }
}
