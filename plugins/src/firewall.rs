//! `firewall`: accepts a pod's packets in the host's FORWARD chain, and drops packets from other
//! pods if an ingress policy is configured. This file lays out the steps of each command.

mod conf;
mod firewalld;
mod forward;
mod ingress_policy;
mod legacy;
mod reference;
mod source_owners;

use std::net::IpAddr;

use cni::{AddResult, Call, Plugin, Result};
use netlink::nft;

use self::conf::{FirewallConf, IngressPolicy};
use crate::shared::contents::Contents;
use crate::shared::error::Failures;
use crate::shared::interface::check::attachment_ips;
use crate::shared::records::{self, RulePlugin};
use crate::shared::rules;
use crate::shared::undo::{self, Undo};

#[derive(Debug)]
pub struct Firewall;

impl Plugin for Firewall {
    fn about(&self) -> &'static str {
        "CNI firewall plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let previous = call.require_prev_result()?;
        let conf = FirewallConf::of(call)?;
        undo::on_failure(|undo| add(call, &conf, previous, undo))?;
        Ok(previous.clone())
    }

    /// Finds the rules by attachment rather than by address, because another pod may already be
    /// reusing the addresses.
    fn del(&self, call: &Call) -> Result<()> {
        let mut failures = Failures::default();
        failures.record(records::remove(call, RulePlugin::Firewall));
        let mut nft = rules::open()?;
        failures.record(forward::remove(&mut nft, call));
        // The reference plugin may have attached the pod.
        failures.record(reference::remove(&mut nft, call));
        failures.record(legacy::remove(call, |listed| {
            reference::is_legacy_rule(call, listed)
        }));
        failures.record(ingress_policy::remove(&mut nft, call));
        failures.record(firewalld::remove(&mut nft, call));
        failures.into_result()
    }

    fn check(&self, call: &Call) -> Result<()> {
        let previous = call.require_prev_result()?;
        let conf = FirewallConf::of(call)?;
        // A pod created before this plugin was added to the conflist has no rules, which is fine. A
        // missing ingress policy is still reported, since the operator relies on its protection.
        if conf.policy.is_none() && cni::is_gained_plugin(call, RulePlugin::Firewall.name()) {
            return Ok(());
        }
        // Check only this interface's addresses. A later plugin in the chain may have added the
        // other interfaces' addresses, in which case our ADD never saw them.
        let addresses = interface_addresses(call, previous);
        let mut nft = rules::open()?;
        check_forwarding(&mut nft, call, &conf, &addresses)?;
        match conf.policy {
            Some(policy) => check_policy(&mut nft, call, &conf, policy, &addresses),
            None => Ok(()),
        }
    }

    fn gc(&self, call: &Call) -> Result<()> {
        let mut failures = Failures::default();
        failures.record(records::gc(call, RulePlugin::Firewall));
        let mut nft = rules::open()?;
        failures.record(forward::gc(&mut nft, call));
        failures.record(legacy::gc(call));
        failures.record(ingress_policy::gc(&mut nft, call));
        failures.record(firewalld::gc(&mut nft, call));
        failures.into_result()
    }

    fn status(&self, call: &Call) -> Result<()> {
        firewalld::status(&FirewallConf::of(call)?)?;
        rules::status()
    }
}

/// Runs the steps of ADD. The record is saved before any rule is written, and the ingress policy is
/// applied before the accept rules. Each undo action is pushed before its step, because a step can
/// fail halfway.
fn add<'a>(
    call: &'a Call,
    conf: &FirewallConf,
    previous: &AddResult,
    undo: &mut Undo<'a>,
) -> Result<()> {
    let addresses = all_addresses(previous);
    let mut nft = rules::open()?;
    records::save(call, RulePlugin::Firewall, previous, undo);
    let protected = protected_addresses(call, previous);
    if let Some(policy) = conf.policy
        && !protected.is_empty()
    {
        let bridge = ingress_policy::bridge(previous)?;
        undo.push("the ingress policy", || {
            ingress_policy::remove(&mut rules::open()?, call)
        });
        ingress_policy::add(&mut nft, call, conf, policy, &bridge, &protected)?;
    }
    undo.push("the FORWARD rules", || {
        forward::remove(&mut rules::open()?, call)
    });
    forward::add(&mut nft, call, conf, &addresses)?;
    undo.push("the FORWARD rules of iptables-legacy", || {
        legacy::remove(call, |_| false)
    });
    legacy::add(call, conf, &addresses)?;
    undo.push("the sources of the firewalld zone", || {
        firewalld::remove(&mut rules::open()?, call)
    });
    firewalld::add(&mut nft, call, conf, &addresses)
}

/// Checks that the pod's packets are accepted, either by our rules or by the reference plugin's.
fn check_forwarding(
    nft: &mut nft::Handle,
    call: &Call,
    conf: &FirewallConf,
    addresses: &[IpAddr],
) -> Result<()> {
    let own = forward::check(nft, call, addresses)
        .and_then(|()| legacy::check(call, addresses))
        .and_then(|()| firewalld::check(conf, addresses));
    if own.is_ok() || is_recorded(call) {
        return own;
    }
    // The reference plugin uses either iptables or firewalld.
    if reference::is_forwarded(nft, conf, addresses)? || firewalld::has_sources(conf, addresses)? {
        return Ok(());
    }
    own
}

/// Checks that the policy is enforced, either by our rules or by the reference plugin's.
fn check_policy(
    nft: &mut nft::Handle,
    call: &Call,
    conf: &FirewallConf,
    policy: IngressPolicy,
    addresses: &[IpAddr],
) -> Result<()> {
    if addresses.is_empty() {
        return Ok(());
    }
    let previous = call.require_prev_result()?;
    let own = ingress_policy::bridge(previous)
        .and_then(|bridge| ingress_policy::check(nft, call, conf, policy, &bridge, addresses));
    if own.is_ok() || is_recorded(call) {
        return own;
    }
    // The reference plugin assumes that the first interface is the bridge, even if it is inside the
    // pod.
    let Some(bridge) = previous.interfaces.first() else {
        return own;
    };
    if reference::has_policy(nft, policy, &bridge.name, addresses)? {
        return Ok(());
    }
    own
}

/// Whether a record shows that this plugin attached the pod. If so, leftover reference plugin rules
/// for the same address or bridge must not hide the loss of our own.
fn is_recorded(call: &Call) -> bool {
    let owner = rules::owner_comment(call);
    let mut records = records::list().unwrap_or_default().into_iter();
    records.any(|record| record.kind == RulePlugin::Firewall && record.owner == owner)
}

/// Adds a recorded ADD's ingress policy to the table's desired `contents`, for a repair. The
/// plugin's other rules live outside that table; see `restore`.
///
/// # Errors
/// If the configuration is invalid.
pub fn describe(call: &Call, contents: &mut Contents) -> Result<()> {
    let previous = call.require_prev_result()?;
    let conf = FirewallConf::of(call)?;
    let protected = protected_addresses(call, previous);
    if let Some(policy) = conf.policy
        && !protected.is_empty()
    {
        let bridge = ingress_policy::bridge(previous)?;
        ingress_policy::describe(contents, call, &conf, policy, &bridge, &protected);
    }
    Ok(())
}

/// Restores a recorded ADD's missing FORWARD rules and firewalld sources. Returns whether any were
/// missing.
///
/// # Errors
/// Same as ADD.
pub fn restore(nft: &mut nft::Handle, call: &Call) -> Result<bool> {
    let conf = FirewallConf::of(call)?;
    let addresses = all_addresses(call.require_prev_result()?);
    let lacks_rules = !forward::is_complete(nft, call, &addresses)?;
    if lacks_rules {
        forward::add(nft, call, &conf, &addresses)?;
    }
    let lacked_sources = firewalld::restore(nft, call, &conf, &addresses)?;
    Ok(lacks_rules || lacked_sources)
}

/// The addresses whose packets are accepted. An earlier plugin may have given them to another
/// interface, such as a virtual machine's tap device.
fn all_addresses(previous: &AddResult) -> Vec<IpAddr> {
    let addresses = previous.ips.iter().map(|ip| ip.address.ip());
    addresses.filter(|address| !address.is_loopback()).collect()
}

/// The addresses that the ingress policy applies to. Other interfaces' addresses may not be unique
/// on the host, so they are used only if the attachment's own interface has none.
fn protected_addresses(call: &Call, previous: &AddResult) -> Vec<IpAddr> {
    let own = interface_addresses(call, previous);
    if own.is_empty() {
        all_addresses(previous)
    } else {
        own
    }
}

/// The addresses of the attachment's interface.
fn interface_addresses(call: &Call, previous: &AddResult) -> Vec<IpAddr> {
    let addresses = attachment_ips(call, previous).map(|ip| ip.address.ip());
    addresses.filter(|address| !address.is_loopback()).collect()
}
