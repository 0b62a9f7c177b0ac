//! `portmap`: forwards host ports to a pod. This file lays out the steps of each command; [`table`]
//! describes the rules.
//!
//! - Each host port has a map element that contains its *target*: the pod's address and port. The
//!   attachment that owns this element is the port's *holder*.
//! - A *hairpin* element masquerades packets that arrive from the pod's own link, so that replies
//!   return through the host.
//! - With non-default settings, a per-pod chain called the *policy* decides on masquerading
//!   instead.
//! - A mapping is *on standby* while another network of the same container holds its port. It is
//!   then stored under a key that no packet matches.
//!
//! Two kinds of ports need extra handling: [`early`] ports, and ports that several pods share
//! ([`sharing`]).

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
pub use self::ipvs::exempt_ipvs_services;
use self::plan::Plan;
pub use self::table::published_targets;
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
            let (early, args) = early::decide(call);
            plan.early = early;
            undo::on_failure(|undo| {
                // Save the record first, so that a repair can restore the rules as soon as they
                // exist.
                records::save_with_args(call, &args, RulePlugin::Portmap, previous, undo);
                add(call, &plan, undo)
            })?;
        }
        Ok(previous.clone())
    }

    /// Finds the mappings by attachment, because on DEL runtimes may omit `portMappings` or pass
    /// different ones than on ADD.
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
    // Code 7 means that nothing was added. After any other error the mappings may exist, for
    // example if the kernel's reply was lost.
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
