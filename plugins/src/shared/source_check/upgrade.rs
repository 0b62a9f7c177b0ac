//! Creates the source check's shared rules, or replaces an earlier release's. Running pods keep
//! their elements.

use netlink::nft::{Handle, Transaction};

use super::table::{self, ADVERTISEMENT_CHAIN, BASE_CHAIN, BASE_RULES, IPV6, TARGETS};
use crate::shared::shared_table::BRIDGE_TABLE as TABLE;

/// Replaces the rules if an earlier release has written them.
pub fn upgrade(nft: &mut Handle) -> netlink::Result<()> {
    nft.commit_with_retry(TABLE, |nft, transaction| {
        if nft.chain(TABLE, BASE_CHAIN)?.is_none() {
            return Ok(());
        }
        create_unless_current(nft, transaction)
    })
}

/// Adds the shared sets and rules to the transaction, unless the table has them.
pub(super) fn create_unless_current(
    nft: &mut Handle,
    transaction: &mut Transaction,
) -> netlink::Result<()> {
    if is_current(nft)? {
        return Ok(());
    }
    // From here on, any change to the ruleset fails the commit and makes us reread the table.
    // Otherwise two calls could both create everything.
    transaction.require_generation(nft.generation()?);
    if is_current(nft)? {
        return Ok(());
    }
    let existing = nft.definitions(TABLE)?;
    let mut definitions = Transaction::new(TABLE);
    table::create(&mut definitions);
    transaction.redefine(&definitions, &existing);
    // Pods attached by a release that predates `TARGETS` need their IPv6 sources copied there, or
    // their neighbour advertisements would be dropped.
    if !existing.set_names().any(|set| set == TARGETS) {
        transaction.add_elements(TARGETS, &nft.elements(TABLE, IPV6)?);
    }
    Ok(())
}

/// Whether the table has this release's rules. A base chain's use count equals its number of rules.
fn is_current(nft: &mut Handle) -> netlink::Result<bool> {
    let Some(base_chain) = nft.chain(TABLE, BASE_CHAIN)? else {
        return Ok(false);
    };
    if base_chain.uses as usize != BASE_RULES {
        return Ok(false);
    }
    Ok(nft.chain(TABLE, ADVERTISEMENT_CHAIN)?.is_some())
}
