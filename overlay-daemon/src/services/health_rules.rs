//! Accepts each `healthCheckNodePort` at the start of the iptables INPUT chain (nftables variant),
//! as kube-proxy does. Kubernetes picks these ports at random, so an administrator cannot open them
//! in advance. A chain that accepts everything gets no rules.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use netlink::nft::{Expr, Handle, RuleHandle, Table, Transaction};
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::error;

use super::outputs::{HealthAnswers, wait_until_written};
use crate::core::State;
use crate::nft::{IPTABLES, Monitor};

const INPUT: &str = "INPUT";
/// Each rule's comment is this prefix followed by the port.
const COMMENT_PREFIX: &str = "heddle: health check port ";
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Returns the task that keeps the chain in sync with the Services.
///
/// # Errors
/// If a socket or the monitor's thread cannot be created.
pub(super) fn start(state: &State) -> netlink::Result<impl Future<Output = Infallible> + use<>> {
    let chain_changed = Arc::new(Notify::new());
    for table in IPTABLES {
        let changed = Arc::clone(&chain_changed);
        state
            .shared::<Monitor>()
            .watch_chain(table, INPUT, move || changed.notify_one())?;
    }
    Ok(run(state.clone(), Handle::new()?, chain_changed))
}

/// Rewrites the rules whenever the ports or the chain change.
async fn run(state: State, mut nft: Handle, chain_changed: Arc<Notify>) -> Infallible {
    // Keep the previous daemon's rules until the Services are known.
    wait_until_written(&state).await;
    let mut answers = state.watch::<HealthAnswers>();
    // The ports that the chains have rules for; `None` if that is unknown.
    let mut written = None;
    loop {
        let ports: BTreeSet<u16> = answers.borrow_and_update().checks.keys().copied().collect();
        if written.as_ref() != Some(&ports) {
            written = match apply(&mut nft, &ports) {
                Ok(_) => Some(ports),
                Err(error) => {
                    error!(%error, "cannot open the health check ports in the iptables chain INPUT");
                    None
                }
            };
        }
        tokio::select! {
            Ok(()) = answers.changed() => {}
            () = chain_changed.notified() => written = None,
            () = sleep(RETRY_DELAY), if written.is_none() => {}
        }
    }
}

/// Deletes all of our rules. Returns whether there were any.
pub(super) fn remove() -> netlink::Result<bool> {
    apply(&mut Handle::new()?, &BTreeSet::new())
}

/// Makes the chains of both families accept exactly these ports. Returns whether a chain was
/// changed.
fn apply(nft: &mut Handle, ports: &BTreeSet<u16>) -> netlink::Result<bool> {
    let mut is_changed = false;
    for table in IPTABLES {
        is_changed |= nft.commit_with_retry(table, |nft, transaction| {
            add_differences(nft, table, ports, transaction)?;
            Ok(!transaction.is_empty())
        })?;
    }
    Ok(is_changed)
}

/// Reads one table's INPUT chain, if it exists, and adds the necessary changes to the transaction.
fn add_differences(
    nft: &mut Handle,
    table: Table,
    ports: &BTreeSet<u16>,
    transaction: &mut Transaction,
) -> netlink::Result<()> {
    let Some(chain) = nft.chain(table, INPUT)? else {
        return Ok(());
    };
    let rules = nft.rule_handles(table, INPUT)?;
    let has_foreign_rules = rules.iter().any(|rule| port_of(rule).is_none());
    let mut missing = if chain.drops || has_foreign_rules {
        ports.clone()
    } else {
        BTreeSet::new()
    };
    for rule in &rules {
        let Some(port) = port_of(rule) else { continue };
        let is_wanted = missing.remove(&port);
        if !is_wanted {
            transaction.delete_rule(INPUT, rule.handle);
        }
    }
    for port in missing {
        let rule = Expr::iptables_tcp_port(port).counted().then(Expr::accept());
        transaction.insert_rule(INPUT, rule, Some(&format!("{COMMENT_PREFIX}{port}")));
    }
    Ok(())
}

/// Parses the port from one of our rules' comments. Returns `None` for another program's rule.
fn port_of(rule: &RuleHandle) -> Option<u16> {
    rule.comment
        .as_deref()?
        .strip_prefix(COMMENT_PREFIX)?
        .parse()
        .ok()
}
