//! Accepts a pod's packets in the FORWARD chain of `iptables-legacy`, which the kernel evaluates in
//! addition to the nftables chains. Does nothing unless the legacy `filter` table exists.
//!
//! The rules are the same as in [`super::forward`], but go directly into FORWARD. Each has the
//! attachment's label as its comment, which is how DEL and GC find them.

mod listing;
mod program;

use std::net::IpAddr;

use base::IpFamily;
use cni::{Call, Result, identity};

pub use self::listing::{ListedRule, Listing};
use self::program::Legacy;
use super::conf::{DEFAULT_ADMIN_CHAIN, FirewallConf};
use super::forward::FORWARD;
use crate::shared::error::Failures;
use crate::shared::interface::check::check_failed;
use crate::shared::{rules, stale};

/// An empty chain whose presence means that ADD created the default admin chain. Legacy chains
/// cannot carry comments.
const MARKER_CHAIN: &str = "HEDDLE-CREATED-CNI-ADMIN";
/// Retries are needed because concurrent calls create and delete the admin chain.
const MAX_RETRIES: usize = 3;
const ACCEPTS_PER_ADDRESS: usize = 3;

/// Adds the rules for the pod's addresses.
///
/// # Errors
/// Code 999 with the output of `iptables-restore`, if the pod needs the rules.
pub fn add(call: &Call, conf: &FirewallConf, addresses: &[IpAddr]) -> Result<()> {
    let owner = rules::owner_comment(call);
    for family in Legacy::in_use() {
        let rules: String = of_family(addresses, family)
            .map(|ip| pod_rules(ip, &owner, conf.admin_chain_name()))
            .collect();
        add_rules(family, conf, &rules)?;
    }
    Ok(())
}

/// Tries to add the rules first, and checks for the admin chain only if that fails. This saves most
/// calls from spawning an extra process.
fn add_rules(family: Legacy, conf: &FirewallConf, rules: &str) -> Result<()> {
    let mut outcome = family.restore(rules);
    let mut is_needed = false;
    for _ in 0..MAX_RETRIES {
        if outcome.is_ok() {
            break;
        }
        let Some(listing) = family.listing() else {
            break;
        };
        is_needed = listing.can_drop();
        outcome = family.restore(&(missing_chains(&listing, conf) + rules));
    }
    match outcome {
        Err(error) if !is_needed => {
            cni::warn(format_args!("heddle: {error}"));
            Ok(())
        }
        outcome => outcome,
    }
}

/// Returns `iptables-restore` input that creates the admin chain if it is missing.
fn missing_chains(listing: &Listing, conf: &FirewallConf) -> String {
    let name = conf.admin_chain_name();
    if listing.has_chain(name) {
        String::new()
    } else if conf.admin_chain.is_some() || listing.has_chain(MARKER_CHAIN) {
        format!("-N {name}\n")
    } else {
        format!("-N {name}\n-N {MARKER_CHAIN}\n")
    }
}

/// Returns `iptables-restore` input that adds the rules for one address. The jumps to the admin
/// chain end up first, followed by the rules that accept packets from the pod and replies to it
/// (`-I`). Connections to published ports are accepted last (`-A`), so that the administrator's
/// rules in FORWARD can drop them.
fn pod_rules(ip: IpAddr, owner: &str, admin: &str) -> String {
    let comment = format!("-m comment --comment \"{owner}\"");
    format!(
        "-I FORWARD -s {ip} {comment} -j ACCEPT\n\
         -I FORWARD -d {ip} -m conntrack --ctstate RELATED,ESTABLISHED {comment} -j ACCEPT\n\
         -I FORWARD -s {ip} {comment} -j {admin}\n\
         -I FORWARD -d {ip} {comment} -j {admin}\n\
         -A FORWARD -d {ip} -m conntrack --ctstate DNAT {comment} -j ACCEPT\n"
    )
}

/// Removes the attachment's rules, and any rules that satisfy `is_leftover`.
///
/// # Errors
/// Code 999 with the output of `iptables-restore`.
pub fn remove(call: &Call, is_leftover: impl Fn(&ListedRule) -> bool) -> Result<()> {
    let owner = rules::owner_comment(call);
    remove_where(|listed| label(listed) == Some(&owner) || is_leftover(listed))
}

/// Removes the rules of the network's stale attachments.
///
/// # Errors
/// Code 999 with the output of `iptables-restore`.
pub fn gc(call: &Call) -> Result<()> {
    let is_stale = stale::mark_filter(call, identity::COMMENT_MAX);
    remove_where(|listed| label(listed).is_some_and(&is_stale))
}

fn remove_where(is_obsolete: impl Fn(&ListedRule) -> bool) -> Result<()> {
    let mut failures = Failures::default();
    for family in Legacy::in_use() {
        let Some(listing) = family.listing() else {
            continue;
        };
        let (obsolete, kept): (Vec<_>, Vec<_>) = listing.rules().partition(&is_obsolete);
        let deletions: String = obsolete.iter().map(ListedRule::deletion).collect();
        failures.record(family.restore(&deletions));
        if listing.has_chain(MARKER_CHAIN) {
            // This fails, harmlessly, if a concurrent call has started using the chain or has
            // deleted it.
            let _ = family.restore(&unused_chains(&listing, &kept));
        }
    }
    failures.into_result()
}

/// Returns `iptables-restore` input that deletes the chains ADD created, once no pod is left. The
/// admin chain stays if it has rules or if someone else jumps to it.
fn unused_chains(listing: &Listing, kept: &[ListedRule]) -> String {
    let users: Vec<_> = kept
        .iter()
        .filter(|listed| {
            listed.chain == DEFAULT_ADMIN_CHAIN
                || listed.rule.jump.as_deref() == Some(DEFAULT_ADMIN_CHAIN)
        })
        .collect();
    let mut labels = users.iter().filter_map(|listed| label(listed));
    if labels.any(|label| label.starts_with("heddle/")) {
        String::new()
    } else if users.is_empty() && listing.has_chain(DEFAULT_ADMIN_CHAIN) {
        format!("-X {MARKER_CHAIN}\n-X {DEFAULT_ADMIN_CHAIN}\n")
    } else {
        format!("-X {MARKER_CHAIN}\n")
    }
}

/// Checks that the rules for the pod's addresses exist. Missing rules matter only if FORWARD can
/// drop packets, because the table may have been created after the pod.
///
/// # Errors
/// Code 999 if rules are missing.
pub fn check(call: &Call, addresses: &[IpAddr]) -> Result<()> {
    let owner = rules::owner_comment(call);
    for family in Legacy::in_use() {
        let Some(listing) = family.listing() else {
            continue;
        };
        let expected = ACCEPTS_PER_ADDRESS * of_family(addresses, family).count();
        let found = listing
            .rules()
            .filter(|listed| listed.rule.accepts && label(listed) == Some(&owner));
        if found.count() < expected && listing.can_drop() {
            return Err(check_failed(format!(
                "{}-legacy does not accept the pod's packets in FORWARD: create the pod again",
                family.program()
            )));
        }
    }
    Ok(())
}

/// The `filter` table of an address family, or `None` if it doesn't exist.
pub fn listing(family: IpFamily) -> Option<Listing> {
    Legacy::in_use()
        .find(|legacy| legacy.0 == family)?
        .listing()
}

/// A rule's comment, if the rule is in FORWARD.
fn label<'a>(listed: &'a ListedRule) -> Option<&'a str> {
    let comment = listed.rule.comment.as_deref();
    comment.filter(|_| listed.chain == FORWARD)
}

fn of_family(addresses: &[IpAddr], family: Legacy) -> impl Iterator<Item = IpAddr> {
    let addresses = addresses.iter().copied();
    addresses.filter(move |ip| IpFamily::of(*ip) == family.0)
}
