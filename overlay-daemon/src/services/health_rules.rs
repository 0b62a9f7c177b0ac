//! Accepts each `healthCheckNodePort` at the start of the chain INPUT of iptables (its nftables
//! variant), as kube-proxy does: Kubernetes chooses these ports at random, so no administrator can
//! open them in advance. A chain that accepts everything gets no rules.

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
/// The comment of a rule is this text and the port.
const COMMENT_PREFIX: &str = "heddle: health check port ";
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Returns the task that follows the Services and the chain.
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

/// Writes the rules again whenever the ports or the chain have changed.
async fn run(state: State, mut nft: Handle, chain_changed: Arc<Notify>) -> Infallible {
    // The rules of the previous daemon stay until the Services are known.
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

/// Deletes all rules. Returns whether there were any.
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

/// Reads the chain of one table, if it exists, and adds the changes that it needs to the
/// transaction.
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

/// The port in the comment of one of our rules; `None` for any other comment, which is that of
/// another program.
fn port_of(rule: &RuleHandle) -> Option<u16> {
    rule.comment
        .as_deref()?
        .strip_prefix(COMMENT_PREFIX)?
        .parse()
        .ok()
}
