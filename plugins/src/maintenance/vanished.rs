//! Removes the rules of pods that went away without a DEL, before another pod reuses their
//! addresses.
//!
//! k3s' scripts kill all pods and delete their leases, and most runtimes never call GC.

use cni::{AddResult, Call, Plugin, Result};

use crate::bandwidth::Bandwidth;
use crate::firewall::Firewall;
use crate::portmap::Portmap;
use crate::shared::error::Failures;
use crate::shared::host_links::{HostLinks, has_own_veth};
use crate::shared::records::{self, AddRecord, RulePlugin};
use crate::shared::shared_table::owner_comment;
use crate::shared::{mac_spoof, masquerade, rules, source_check};

/// Removes the rules and records of all vanished pods, and returns whether that succeeded. A
/// failure is only a warning, because the calling pod works regardless.
pub fn remove_rules(call: &Call) -> bool {
    let removed = remove_all_except(&owner_comment(call));
    if let Err(error) = &removed {
        cni::warn(format_args!(
            "heddle: rules of a pod that has ended without DEL may remain: {error}"
        ));
    }
    removed.is_ok()
}

/// Wraps a chained plugin so that its ADD first calls [`remove_rules`], unless our `bridge` or
/// `ptp` already did.
#[derive(Debug)]
pub struct AfterCleanup<P>(pub P);

impl<P: Plugin> Plugin for AfterCleanup<P> {
    fn about(&self) -> &'static str {
        self.0.about()
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        if !has_own_veth(call) {
            remove_rules(call);
        }
        self.0.add(call)
    }

    fn del(&self, call: &Call) -> Result<()> {
        self.0.del(call)
    }

    fn check(&self, call: &Call) -> Result<()> {
        self.0.check(call)
    }

    fn gc(&self, call: &Call) -> Result<()> {
        self.0.gc(call)
    }

    fn status(&self, call: &Call) -> Result<()> {
        self.0.status(call)
    }
}

fn remove_all_except(own: &str) -> Result<()> {
    let mut records = records::list()?;
    records.retain(|record| record.owner != own);
    if records.is_empty() {
        return Ok(());
    }
    // ADD creates the link before the record. Reading them in the opposite order ensures that a new
    // pod is never mistaken for a vanished one.
    let links = HostLinks::read()?;
    let mut failures = Failures::default();
    for record in records.iter().filter(|record| record.has_vanished(&links)) {
        failures.record(remove(record));
    }
    failures.into_result()
}

fn remove(record: &AddRecord) -> Result<()> {
    // The runtime may have attached the same container again since the links were read.
    if !record.has_vanished(&HostLinks::read()?) {
        return Ok(());
    }
    let Some(mut call) = record.read()? else {
        return Ok(());
    };
    // The namespace and addresses may belong to another pod by now. Clear them, so that DEL goes by
    // the label alone.
    call.netns = None;
    call.conf.prev_result = None;
    match record.kind {
        RulePlugin::Portmap => Portmap.del(&call),
        RulePlugin::Firewall => Firewall.del(&call),
        RulePlugin::Bridge | RulePlugin::Ptp => {
            records::remove(&call, record.kind)?;
            let mut nft = rules::open()?;
            mac_spoof::remove(&mut nft, &call)?;
            source_check::remove(&mut nft, &call)?;
            masquerade::remove(&mut nft, &call)?;
            Bandwidth.del(&call)
        }
    }
}
