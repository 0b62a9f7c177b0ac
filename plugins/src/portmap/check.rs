//! Compares the table with the host ports of an attachment.

use cni::{Error, Result, identity};
use netlink::nft::{Element, Handle, Value};

use super::add::holder;
use super::plan::{HostPort, Plan};
use super::sharing;
use super::table::{self, Location, MASQUERADE};
use crate::shared::error::kernel;
use crate::shared::interface::check::check_failed;
use crate::shared::rules;
use crate::shared::shared_table::{NAME, TABLE};

/// Checks that the table contains everything that ADD added for the plan.
///
/// # Errors
/// Code 999 for the first element or rule that is missing or differs.
pub fn check(plan: &Plan) -> Result<()> {
    let mut nft = rules::open()?;
    let is_guest = sharing::guests(&mut nft)
        .map_err(kernel)?
        .contains(&plan.owner);
    for entry in &plan.entries {
        let is_on_standby = match holder(&mut nft, entry)? {
            Some(holder) if holder == plan.owner => false,
            Some(holder) => is_guest || identity::same_container(&holder, &plan.owner),
            None => is_guest,
        };
        let location = if is_on_standby {
            &entry.standby
        } else {
            &entry.active
        };
        check_entry(&mut nft, plan, entry, location)?;
    }
    check_chains(&mut nft, plan)
}

/// Checks the target, the policy and the hairpin of one host port.
fn check_entry(nft: &mut Handle, plan: &Plan, entry: &HostPort, location: &Location) -> Result<()> {
    let Location { maps, key } = location;
    let (address, port) = entry.target;
    let target = Some(Value::AddressPort(address, port));
    let is_expected = |element: Element| {
        element.value == target && element.comment.as_deref() == Some(&plan.owner)
    };
    let found = nft.element(TABLE, maps.targets, key).map_err(kernel)?;
    if !found.is_some_and(is_expected) {
        return Err(differs(
            format!("host port {} does not lead to the pod", entry.name),
            "map",
            maps.targets,
        ));
    }
    if let Some(policy) = plan.policy(maps) {
        let found = nft.element(TABLE, maps.policies, key).map_err(kernel)?;
        if found.and_then(|element| element.value) != Some(Value::Jump(policy.chain.clone())) {
            return Err(differs(
                format!("the policy of host port {} is missing", entry.name),
                "map",
                maps.policies,
            ));
        }
    }
    if let Some(link) = &entry.hairpin_link {
        let found = nft
            .element(TABLE, maps.hairpins, &key.with_interface(link))
            .map_err(kernel)?;
        if found.is_none() {
            return Err(differs(
                format!("pods on {link} cannot reach host port {}", entry.name),
                "set",
                maps.hairpins,
            ));
        }
    }
    Ok(())
}

/// Checks that each chain which the plan needs has at least the expected number of rules.
fn check_chains(nft: &mut Handle, plan: &Plan) -> Result<()> {
    let mut expected = Vec::new();
    for (name, _, rules) in table::fixed_chains() {
        expected.push((name.to_owned(), rules.len()));
    }
    let policies = plan.policies.iter();
    expected.extend(policies.map(|policy| (policy.chain.clone(), policy.rules.len())));
    if let Some(bit) = plan.mark_bit {
        let rules = table::masquerade_rules(bit).len();
        expected.push((table::masquerade_chain(bit), rules));
        // The fixed rule and the jump to the chain of the mark bit.
        expected.push((MASQUERADE.to_owned(), 2));
    }
    let rules = nft.rules(TABLE).map_err(kernel)?;
    for (chain, expected) in expected {
        let count = rules.iter().filter(|rule| rule.chain == chain).count();
        if count < expected {
            return Err(differs(
                format!("rules for host ports are missing: {count} of {expected} in chain {chain}"),
                "chain",
                &chain,
            ));
        }
    }
    Ok(())
}

/// Builds a CHECK error that includes the `nft` command for listing the affected object.
fn differs(message: String, kind: &str, name: &str) -> Error {
    check_failed(format!(
        "{message}: see `nft list {kind} inet {NAME} {name}`"
    ))
}
