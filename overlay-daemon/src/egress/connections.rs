//! Deletes the conntrack entries whose source does not fit the treatment of their pod.
//!
//! An entry keeps its NAT for as long as packets arrive. The table drops those packets, so a UDP
//! flow would never recover. A pod that is not selected any more would even keep sending with its
//! own address. Without the entry, the next packet counts as a new connection.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::net::IpAddr;

use egress::Treatment;
use netlink::conntrack;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::inside::Inside;

/// The new treatments of pods; `None` for a pod that has lost its treatment.
pub(super) type ChangedPods = BTreeMap<IpAddr, Option<Treatment>>;

/// Handles the changes one after the other, on a thread that no plugin waits for. Those that arrive
/// during a walk through the conntrack table share the next one.
pub(super) async fn run(mut changes: UnboundedReceiver<(ChangedPods, Inside)>) -> Infallible {
    while let Some((mut pods, mut inside)) = changes.recv().await {
        while let Ok((later_pods, later_inside)) = changes.try_recv() {
            pods.extend(later_pods);
            inside = later_inside;
        }
        // The task fails only after a panic, which has been printed.
        if let Ok(Err(error)) = spawn_blocking(move || end_outdated(&pods, &inside)).await {
            warn!(%error, "cannot end the connections that have another source than their egress address");
        }
    }
    pending().await
}

pub(super) fn end_outdated(pods: &ChangedPods, inside: &Inside) -> netlink::Result<()> {
    if pods.is_empty() {
        return Ok(());
    }
    let addresses = netlink::Handle::new()?.addresses(None)?;
    let local: BTreeSet<IpAddr> = addresses.iter().map(|it| it.network.ip()).collect();
    // An egress address has no subnet, so it is none of these.
    let masquerading: BTreeSet<IpAddr> = addresses
        .iter()
        .filter(|it| it.permanent || it.network != it.network.ip().into())
        .map(|it| it.network.ip())
        .collect();
    let mut handle = conntrack::Handle::new()?;
    let outdated = handle.entries(|entry| {
        let Some(treatment) = pods.get(&entry.initiator) else {
            return false;
        };
        if inside.contains(entry.responder) || local.contains(&entry.responder) {
            return false;
        }
        match treatment {
            Some(treatment) => treatment.source(entry.initiator) != Some(entry.reply_destination),
            None => !masquerading.contains(&entry.reply_destination),
        }
    })?;
    handle.delete_entries(outdated)
}
