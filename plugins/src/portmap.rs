//! `portmap`: forwards ports of the host to a pod. This file contains the sequence of steps of each
//! command; the rules are described in [`table`].
//!
//! Each host port has an element with its *target*, the pod's address and port; the *holder* of the
//! port is the owner of that element. A *hairpin* element masquerades packets that come from the
//! pod's own link, so that the reply returns through the host. With other than the default
//! settings, a chain of the pod, its *policy*, decides that instead. A mapping is *on standby*,
//! under a key that no packet matches, while another network of the same container holds its port.
//! Two kinds of ports need more: [`early`] ones, and those that pods share ([`sharing`]).

mod add;
mod check;
mod condition;
mod conf;
mod conntrack;
mod description;
mod early;
mod ipvs;
mod localhost;
mod plan;
mod reference;
mod remove;
mod sharing;
mod table;

use cni::{AddResult, Call, Code, Plugin, Result};
use netlink::features::{CONNTRACK, DNAT, FIB, MASQUERADE};

pub use self::description::describe;
use self::early::EarlyPorts;
pub use self::ipvs::exempt_ipvs_services;
use self::plan::Plan;
pub use self::table::delete_retired_chains;
use crate::shared::error::Failures;
use crate::shared::features;
use crate::shared::lock::Lock;
use crate::shared::records::{self, RulePlugin};
use crate::shared::rules;
use crate::shared::undo::{self, Undo};

#[derive(Debug)]
pub struct Portmap;

impl Plugin for Portmap {
    fn about(&self) -> &'static str {
        "CNI portmap plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let previous = call.require_prev_result()?;
        if let Some(mut plan) = Plan::of(call, previous)? {
            let recorded = early::with_order(call);
            plan.early = EarlyPorts::of(&recorded);
            undo::on_failure(|undo| {
                // The record lets a repair restore the rules, and must exist before they do.
                records::save(&recorded, RulePlugin::Portmap, previous, undo);
                add(call, &plan, undo)
            })?;
        }
        Ok(previous.clone())
    }

    /// Identifies the mappings by the attachment: runtimes omit `portMappings` on DEL, or pass
    /// other ones than on ADD.
    fn del(&self, call: &Call) -> Result<()> {
        let mut failures = Failures::default();
        failures.record(records::remove(call, RulePlugin::Portmap));
        let Some(mut nft) = rules::open_if_supported()? else {
            return failures.into_result();
        };
        let removed = remove::remove(&mut nft, call);
        failures.record(removed.map(|removed| conntrack::delete_removed(&removed)));
        // The reference plugin may have attached the pod.
        failures.record(reference::remove(&mut nft, call));
        failures.into_result()
    }

    fn check(&self, call: &Call) -> Result<()> {
        let previous = call.require_prev_result()?;
        let checked = Plan::of(call, previous).and_then(|plan| match plan {
            Some(plan) => check::check(&plan).and_then(|()| localhost::check(&plan)),
            None => Ok(()),
        });
        // The reference plugin may have attached the pod, even with conditions that we reject.
        if checked.is_err() && reference::check(call, previous)? {
            return Ok(());
        }
        checked
    }

    fn gc(&self, call: &Call) -> Result<()> {
        if call.conf.valid_attachments.is_none() {
            return Ok(());
        }
        let mut failures = Failures::default();
        failures.record(records::gc(call, RulePlugin::Portmap));
        let Some(mut nft) = rules::open_if_supported()? else {
            return failures.into_result();
        };
        let removed = remove::gc(&mut nft, call);
        failures.record(removed.map(|removed| conntrack::delete_removed(&removed)));
        failures.record(reference::gc(&mut nft, call));
        failures.into_result()
    }

    fn status(&self, call: &Call) -> Result<()> {
        conf::PortmapConf::of(call)?;
        features::require(&[DNAT, MASQUERADE, CONNTRACK, FIB])
    }
}

/// Adds the mappings, enables host ports on 127.0.0.1, and deletes the UDP flows that would bypass
/// the new mappings.
fn add<'a>(call: &'a Call, plan: &Plan, undo: &mut Undo<'a>) -> Result<()> {
    // Prevents a concurrent DEL from disabling `route_localnet` after the mappings were added.
    let lock = Lock::host_shared()?;
    let localhost_link = localhost::link_to_enable(plan)?;
    let added = add::add(call, plan, localhost_link);
    // Code 7 means that nothing was added. After other errors the mappings can exist: the kernel's
    // reply may be lost.
    let is_refused = matches!(&added, Err(error) if error.code == Code::InvalidConfig);
    if !is_refused {
        undo.push("the port mappings", || {
            remove::remove(&mut rules::open()?, call).map(drop)
        });
    }
    added?;
    if let Some(link) = localhost_link {
        localhost::enable(link)?;
    }
    drop(lock);
    conntrack::delete_conflicting(plan);
    Ok(())
}
