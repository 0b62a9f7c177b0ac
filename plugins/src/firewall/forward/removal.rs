//! Removes attachments' rules. Removing the last ones also removes the chains and table that ADD
//! created.

use cni::{Call, Result, identity};
use netlink::nft::{ChainInfo, Handle, Table, Transaction};

use super::{
    CHAINS, CREATED_FOR_ADMIN, CREATED_WITH_FORWARD, CREATED_WITH_TABLE, FORWARD, TABLES, is_jump,
    jumps_to,
};
use crate::shared::error::{ignore_missing, kernel};
use crate::shared::{rules, stale};

/// Removes the attachment's rules.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    let owner = rules::owner_comment(call);
    TABLES
        .into_iter()
        .try_for_each(|table| remove_from(nft, table, &|label| label == owner))
}

/// Removes the rules of the network's stale attachments.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<()> {
    let is_stale = stale::mark_filter(call, identity::COMMENT_MAX);
    TABLES
        .into_iter()
        .try_for_each(|table| remove_from(nft, table, &is_stale))
}

/// Removes the rules whose owner label satisfies `is_owned`, and any chains that become empty.
pub fn remove_from(nft: &mut Handle, table: Table, is_owned: &dyn Fn(&str) -> bool) -> Result<()> {
    loop {
        let removed = nft.commit_with_retry(table, |nft, transaction| {
            fill_removal(nft, table, transaction, is_owned)?;
            Ok(!transaction.is_empty())
        });
        let is_changed = match removed {
            // Other programs keep changing the ruleset, so the retries didn't get through.
            Err(error) if error.is_concurrent_change() => {
                return remove_one_by_one(nft, table, is_owned);
            }
            removed => removed.map_err(kernel)?,
        };
        // Two concurrent calls can each see the other's rules and both keep the chain, so check
        // again.
        if !is_changed || !has_empty_chain(nft, table).map_err(kernel)? {
            return Ok(());
        }
    }
}

/// Whether one of [`CHAINS`] is empty, so that the jump from FORWARD is its only use.
fn has_empty_chain(nft: &mut Handle, table: Table) -> netlink::Result<bool> {
    let chains = nft.chains(table)?;
    Ok(chains.iter().any(|chain| is_own(chain) && chain.uses <= 1))
}

/// Deletes the owned rules, and any chain that this leaves empty.
fn fill_removal(
    nft: &mut Handle,
    table: Table,
    transaction: &mut Transaction,
    is_owned: &dyn Fn(&str) -> bool,
) -> netlink::Result<()> {
    let generation = nft.generation()?;
    let (own, mut others): (Vec<_>, Vec<_>) = nft.chains(table)?.into_iter().partition(is_own);
    let mut is_last = true;
    for chain in &own {
        let (owned, kept): (Vec<_>, Vec<_>) = nft
            .rule_handles(table, &chain.name)?
            .into_iter()
            .partition(|rule| rule.comment.as_deref().is_some_and(is_owned));
        for rule in &owned {
            transaction.delete_rule(&chain.name, rule.handle);
            let target = rule.jump.as_ref();
            if let Some(admin) = others.iter_mut().find(|other| Some(&other.name) == target) {
                admin.uses = admin.uses.saturating_sub(1);
            }
        }
        if !kept.is_empty() {
            is_last = false;
            continue;
        }
        transaction.require_generation(generation);
        for rule in nft.rule_handles(table, FORWARD)? {
            if jumps_to(&rule, &chain.name) {
                transaction.delete_rule(FORWARD, rule.handle);
            }
        }
        transaction.delete_chain(&chain.name);
    }
    match own.first() {
        Some(chain) if is_last => {
            delete_created(nft, table, transaction, chain.comment.as_deref(), others)
        }
        _ => Ok(()),
    }
}

/// Deletes the `remaining` chains that ADD created and nobody else uses, then the table under the
/// same conditions. `origin` is the comment on [`CHAINS`].
fn delete_created(
    nft: &mut Handle,
    table: Table,
    transaction: &mut Transaction,
    origin: Option<&str>,
    remaining: Vec<ChainInfo>,
) -> netlink::Result<()> {
    let mut is_table_used = false;
    for chain in remaining {
        let is_obsolete = if chain.name == FORWARD {
            matches!(origin, Some(CREATED_WITH_TABLE | CREATED_WITH_FORWARD))
                && !chain.drops
                && nft.rule_handles(table, FORWARD)?.iter().all(is_jump)
        } else {
            // The use count includes the chain's own rules.
            chain.comment.as_deref() == Some(CREATED_FOR_ADMIN) && chain.uses == 0
        };
        if is_obsolete {
            transaction.delete_chain(&chain.name);
        } else {
            is_table_used = true;
        }
    }
    if origin == Some(CREATED_WITH_TABLE) && !is_table_used {
        transaction.delete_table();
    }
    Ok(())
}

/// Removes each rule in its own transaction, which doesn't depend on the rest of the ruleset. The
/// chains are left in place.
fn remove_one_by_one(
    nft: &mut Handle,
    table: Table,
    is_owned: &dyn Fn(&str) -> bool,
) -> Result<()> {
    for chain in CHAINS {
        for rule in nft.rule_handles(table, chain).map_err(kernel)? {
            if rule.comment.as_deref().is_some_and(is_owned) {
                let mut transaction = Transaction::new(table);
                transaction.delete_rule(chain, rule.handle);
                ignore_missing(nft.commit(&transaction))?;
            }
        }
    }
    Ok(())
}

fn is_own(chain: &ChainInfo) -> bool {
    CHAINS.contains(&chain.name.as_str())
}
