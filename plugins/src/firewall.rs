//! `firewall`: accepts a pod's packets in the host's FORWARD chain, and drops packets from other
//! pods if an ingress policy is configured. This file contains the sequence of steps of each
//! command.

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

    /// Identifies the rules by the attachment, not by addresses: another pod may already have them.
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
        // A pod that is older than this entry of the conflist has no rules. A missing ingress
        // policy is still reported, since the operator relies on its protection.
        if conf.policy.is_none() && cni::is_gained_plugin(call, RulePlugin::Firewall.name()) {
            return Ok(());
        }
        // Up to 0.5.0, ADD wrote no rules for the addresses of other interfaces.
        let addresses = interface_addresses(call, previous);
        let mut nft = rules::open()?;
        check_forwarding(&mut nft, call, &conf, &addresses)?;
        match conf.policy {
            Some(policy) => check_policy(&mut nft, call, &conf, policy, &addresses),
            None => Ok(()),
        }
    }

    fn gc(&self, call: &Call) -> Result<()> {
        if call.conf.valid_attachments.is_none() {
            return Ok(());
        }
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

/// The steps of ADD. The record for a repair precedes all rules, and the ingress policy precedes
/// those that accept packets. Each undo is pushed before its step, which can fail halfway.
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

/// Checks that our rules accept the pod's packets, or else the reference plugin's.
fn check_forwarding(
    nft: &mut nft::Handle,
    call: &Call,
    conf: &FirewallConf,
    addresses: &[IpAddr],
) -> Result<()> {
    let own = forward::check(nft, call, conf, addresses)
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

/// Checks that our rules apply the policy, or else the reference plugin's.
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
    // The reference plugin takes the first interface for the bridge, even one in the pod.
    let Some(bridge) = previous.interfaces.first() else {
        return own;
    };
    if reference::has_policy(nft, policy, &bridge.name, addresses)? {
        return Ok(());
    }
    own
}

/// Whether this plugin is known to have attached the pod. What the reference plugin has left for
/// the same address or bridge then must not hide the loss of our rules.
fn is_recorded(call: &Call) -> bool {
    let owner = rules::owner_comment(call);
    let mut records = records::list().unwrap_or_default().into_iter();
    records.any(|record| record.kind == RulePlugin::Firewall && record.owner == owner)
}

/// Adds the ingress policy of a recorded ADD to the `contents` that the table should have, for a
/// repair. The other rules are outside of that table: see `restore`.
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

/// Adds the rules of a recorded ADD to FORWARD and to firewalld again, where they are missing.
/// Returns whether any were missing.
///
/// # Errors
/// As for ADD.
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

/// The addresses to which the ingress policy applies. Those of other interfaces count only if the
/// attachment's has none, because they need not be unique on the host.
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
