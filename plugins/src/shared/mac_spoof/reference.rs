//! The reference plugin's `macspoofchk` rules in the `bridge nat` table. A rule in PREROUTING jumps
//! to the port's chain, which in turn jumps to a chain that compares the MAC
//! (pkg/link/spoofcheck.go).

use cni::{Call, Result};
use netlink::nft::{Family, Handle, Table};

use crate::shared::error::kernel;
use crate::shared::interface::check::check_failed;
use crate::shared::rules;

const TABLE: Table = Table::new(Family::Bridge, "nat");
const PREROUTING: &str = "PREROUTING";
/// `NFT_CHAIN_MAXNAMELEN`, without the terminating zero.
const MAX_CHAIN_NAME: usize = 255;

/// Checks that the jumps to both of the attachment's chains exist.
///
/// # Errors
/// Code 999 if they do not.
pub fn check(call: &Call) -> Result<()> {
    let mut nft = rules::open()?;
    let [port_chain, mac_chain] = chains(call);
    for (from, to) in [(PREROUTING, &port_chain), (port_chain.as_str(), &mac_chain)] {
        if jumps(&mut nft, from, to).map_err(kernel)?.is_empty() {
            return Err(check_failed(format!(
                "the source MAC of the pod's frames is not checked any more: the jump to {to} is missing in `nft list table bridge nat`"
            )));
        }
    }
    Ok(())
}

/// Removes the attachment's rules and chains, if it has any.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    let [port_chain, mac_chain] = chains(call);
    // No chain can have a name this long, and the kernel would reject the query.
    if mac_chain.len() > MAX_CHAIN_NAME {
        return Ok(());
    }
    nft.commit_with_retry(TABLE, |nft, transaction| {
        if nft.chain(TABLE, &port_chain)?.is_none() {
            return Ok(());
        }
        for handle in jumps(nft, PREROUTING, &port_chain)? {
            transaction.delete_rule(PREROUTING, handle);
        }
        transaction.delete_chain(&port_chain);
        if nft.chain(TABLE, &mac_chain)?.is_some() {
            transaction.delete_chain(&mac_chain);
        }
        Ok(())
    })
    .map_err(kernel)
}

/// The names of the port chain and the MAC chain.
fn chains(call: &Call) -> [String; 2] {
    let attachment = &call.attachment;
    let port_chain = format!(
        "cni-br-iface-{}-{}",
        attachment.container_id, attachment.ifname
    );
    let mac_chain = format!("{port_chain}-mac");
    [port_chain, mac_chain]
}

/// The handles of the rules in the chain `from` that jump to the chain `to`.
fn jumps(nft: &mut Handle, from: &str, to: &str) -> netlink::Result<Vec<u64>> {
    let mut rules = nft.rule_handles(TABLE, from)?;
    rules.retain(|rule| rule.jump.as_deref() == Some(to));
    Ok(rules.iter().map(|rule| rule.handle).collect())
}
