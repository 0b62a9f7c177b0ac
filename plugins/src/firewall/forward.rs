//! Accepts a pod's packets in the FORWARD chain of `iptables`, whose policy Docker sets to DROP.
//!
//! A packet traverses the base chains of every table, and an `accept` in one table doesn't override
//! a `drop` in another. So the pod's rules have to go into the table that `iptables` (the nftables
//! variant) uses. They get their own chains, in a form that `iptables -S` can display. We create
//! FORWARD if it is missing, because Docker may start after the pod. [`super::legacy`] does the
//! same for `iptables-legacy`. Chains owned by firewalld and other programs are left alone.
//!
//! FORWARD's first rule jumps to `HEDDLE-FORWARD`, which runs the administrator's chain
//! (`iptablesAdminChainName`) and then accepts packets from the pod and replies to it. FORWARD's
//! last rule jumps to `HEDDLE-HOSTPORTS`, which accepts connections to published ports, unless one
//! of the administrator's rules has already dropped them.
//!
//! The last DEL deletes the table, FORWARD and `CNI-ADMIN` only if ADD created them, which we
//! record in chain comments. The comments about the table and FORWARD are attached to our own
//! chains, so they disappear along with those chains.

mod check;
mod removal;

use std::net::IpAddr;

use base::IpFamily;
use cni::{Call, Command, Result};
use netlink::nft::{Chain, Expr, Handle, Hook, RuleHandle, Table, Transaction};

pub use self::check::{check, is_complete};
pub use self::removal::{gc, remove};
use super::conf::FirewallConf;
use crate::shared::error::kernel;
use crate::shared::reference;
use crate::shared::rules;

const TABLES: [Table; 2] = reference::tables("filter");
pub const FORWARD: &str = "FORWARD";
const POD_CHAIN: &str = "HEDDLE-FORWARD";
const HOST_PORT_CHAIN: &str = "HEDDLE-HOSTPORTS";
const CHAINS: [&str; 2] = [POD_CHAIN, HOST_PORT_CHAIN];
/// Comment on the FORWARD rules that jump to [`CHAINS`].
const JUMP_COMMENT: &str = "heddle";
/// Comment on [`CHAINS`] if ADD also created the table and FORWARD.
const CREATED_WITH_TABLE: &str = "created with the table";
/// Comment on [`CHAINS`] if ADD also created FORWARD, but the table already existed.
const CREATED_WITH_FORWARD: &str = "created with FORWARD";
/// Comment on the default admin chain if ADD created it.
const CREATED_FOR_ADMIN: &str = "for your own rules; removed with the last pod if empty";

/// Accepts all packets from the pod, and packets to the pod that belong to a known connection or to
/// a host port. Replaces the attachment's earlier rules.
pub fn add(nft: &mut Handle, call: &Call, conf: &FirewallConf, addresses: &[IpAddr]) -> Result<()> {
    let owner = rules::owner_comment(call);
    let admin = conf.admin_chain_name();
    for (table, ips) in by_table(addresses) {
        if ips.is_empty() {
            removal::remove_from(nft, table, &|label| label == owner)?;
            continue;
        }
        nft.commit_with_retry(table, |nft, transaction| {
            // Concurrent calls conflict only if they change the chains. If the last DEL deletes the
            // chains in the meantime, the commit fails and is retried.
            if !has_chains(nft, table, admin)? {
                transaction.require_generation(nft.generation()?);
                add_chains(nft, table, transaction)?;
                add_admin_chain(nft, table, conf, transaction)?;
            }
            delete_earlier_rules(nft, table, call, transaction)?;
            for (chain, rule) in ips.iter().flat_map(|ip| pod_rules(*ip, admin)) {
                transaction.add_rule(chain, rule, Some(&owner));
            }
            Ok(())
        })
        .map_err(kernel)?;
    }
    Ok(())
}

/// Whether all chains exist, and FORWARD has both jumps in place.
fn has_chains(nft: &mut Handle, table: Table, admin: &str) -> netlink::Result<bool> {
    let forward = nft.rule_handles(table, FORWARD)?;
    Ok(reaches(&forward, POD_CHAIN)
        && ends_with_host_ports(&forward)
        && nft.chain(table, admin)?.is_some())
}

/// Adds any missing chains and the jumps to them. If other rules have been appended to FORWARD,
/// moves the jump to [`HOST_PORT_CHAIN`] back to the end.
fn add_chains(
    nft: &mut Handle,
    table: Table,
    transaction: &mut Transaction,
) -> netlink::Result<()> {
    let mut comment = None;
    if nft.chain(table, FORWARD)?.is_none() {
        comment = Some(CREATED_WITH_FORWARD);
        if !nft.has_table(table)? {
            comment = Some(CREATED_WITH_TABLE);
            transaction.add_table();
        }
        // Create the chain the way `iptables` would.
        transaction.add_base_chain(FORWARD, Hook::FORWARD);
    }
    for name in CHAINS {
        if nft.chain(table, name)?.is_none() {
            transaction.add_chain_with_comment(&Chain { name, hook: None }, comment);
        }
    }
    let forward = nft.rule_handles(table, FORWARD)?;
    if !reaches(&forward, POD_CHAIN) {
        transaction.insert_rule(FORWARD, Expr::jump(POD_CHAIN), Some(JUMP_COMMENT));
    }
    if !ends_with_host_ports(&forward) {
        for rule in forward
            .iter()
            .filter(|rule| jumps_to(rule, HOST_PORT_CHAIN))
        {
            transaction.delete_rule(FORWARD, rule.handle);
        }
        transaction.add_rule(FORWARD, Expr::jump(HOST_PORT_CHAIN), Some(JUMP_COMMENT));
    }
    Ok(())
}

/// Adds the administrator's chain if it is missing. An explicitly configured chain outlives the
/// pods: Nomad users, for example, add rules to it while no job is running.
fn add_admin_chain(
    nft: &mut Handle,
    table: Table,
    conf: &FirewallConf,
    transaction: &mut Transaction,
) -> netlink::Result<()> {
    let name = conf.admin_chain_name();
    if nft.chain(table, name)?.is_none() {
        let comment = conf.admin_chain.is_none().then_some(CREATED_FOR_ADMIN);
        transaction.add_chain_with_comment(&Chain { name, hook: None }, comment);
    }
    Ok(())
}

/// Deletes the rules of an earlier ADD of the attachment.
fn delete_earlier_rules(
    nft: &mut Handle,
    table: Table,
    call: &Call,
    transaction: &mut Transaction,
) -> netlink::Result<()> {
    let owner = rules::owner_comment(call);
    for chain in [HOST_PORT_CHAIN, POD_CHAIN] {
        let earlier = owned_rules(nft, table, chain, &owner)?;
        // If the short chain has no earlier rules, ADD skips dumping the longer one. A repair has
        // to look in both.
        if earlier.is_empty() && call.command == Command::Add {
            break;
        }
        for rule in earlier {
            transaction.delete_rule(chain, rule.handle);
        }
    }
    Ok(())
}

/// The rules for one of the pod's addresses, each paired with its chain. Every address gets its own
/// jumps to the administrator's chain, so that the host's other forwarded traffic bypasses that
/// chain.
fn pod_rules(ip: IpAddr, admin: &str) -> [(&'static str, Expr); 5] {
    let to_pod = || Expr::iptables_destination(ip);
    let from_pod = || Expr::iptables_source(ip);
    let reply = to_pod().then(Expr::iptables_ctstate_related_established());
    let host_port = to_pod().then(Expr::iptables_ctstate_dnat());
    [
        (POD_CHAIN, to_pod().then(Expr::jump(admin))),
        (POD_CHAIN, from_pod().then(Expr::jump(admin))),
        (POD_CHAIN, reply.then(Expr::accept())),
        (POD_CHAIN, from_pod().then(Expr::accept())),
        (HOST_PORT_CHAIN, host_port.then(Expr::accept())),
    ]
}

fn owned_rules(
    nft: &mut Handle,
    table: Table,
    chain: &str,
    owner: &str,
) -> netlink::Result<Vec<RuleHandle>> {
    let mut rules = nft.rule_handles(table, chain)?;
    rules.retain(|rule| rule.comment.as_deref() == Some(owner));
    Ok(rules)
}

/// Whether the rules of FORWARD include the plugin's jump to `chain`.
fn reaches(forward: &[RuleHandle], chain: &str) -> bool {
    forward.iter().any(|rule| jumps_to(rule, chain))
}

fn ends_with_host_ports(forward: &[RuleHandle]) -> bool {
    let last = forward.last();
    last.is_some_and(|rule| jumps_to(rule, HOST_PORT_CHAIN))
}

/// Whether a rule of FORWARD is one of the plugin's jumps to [`CHAINS`].
fn is_jump(rule: &RuleHandle) -> bool {
    CHAINS.iter().any(|chain| jumps_to(rule, chain))
}

fn jumps_to(rule: &RuleHandle, chain: &str) -> bool {
    rule.comment.as_deref() == Some(JUMP_COMMENT) && rule.jump.as_deref() == Some(chain)
}

/// Pairs each table with the addresses of its family.
pub fn by_table(addresses: &[IpAddr]) -> [(Table, Vec<IpAddr>); 2] {
    let ips_of = |family: IpFamily| -> Vec<IpAddr> {
        let ips = addresses.iter().copied();
        ips.filter(|ip| IpFamily::of(*ip) == family).collect()
    };
    let [ipv4_table, ipv6_table] = TABLES;
    [
        (ipv4_table, ips_of(IpFamily::Ipv4)),
        (ipv6_table, ips_of(IpFamily::Ipv6)),
    ]
}
