//! Deletes conntrack entries whose source address does not match their pod's treatment.
//!
//! An entry keeps its NAT mapping for as long as packets arrive. The table drops those packets, so
//! a UDP flow would never recover. Worse, a pod that is no longer selected would keep sending with
//! its own address. Once the entry is gone, the next packet starts a new connection.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::net::IpAddr;

use egress::Handling;
use netlink::conntrack::{self, Addresses, EntryKey};
use node_api::config::Config;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::exempt_destinations::ExemptDestinations;
use super::late_replies;

/// Each pod's new handling, or `None` if it no longer has one.
pub(super) type ChangedPods = BTreeMap<IpAddr, Option<Handling>>;

/// Processes changes in order, on a thread that no plugin waits for. Changes that arrive during a
/// conntrack scan are batched into the next scan.
pub(super) async fn run(
    config: Config,
    mut changes: UnboundedReceiver<(ChangedPods, ExemptDestinations)>,
) -> Infallible {
    while let Some((mut pods, mut exempt)) = next_change(&mut changes).await {
        while let Ok((later_pods, later_exempt)) = changes.try_recv() {
            pods.extend(later_pods);
            exempt = later_exempt;
        }
        let config = config.clone();
        // The task fails only if it panics, and the panic is already printed.
        if let Ok(Err(error)) = spawn_blocking(move || end_outdated(&config, &pods, &exempt)).await
        {
            warn!(%error, "cannot close the connections that do not use their egress address");
        }
    }
    pending().await
}

/// Waits for a change. Meanwhile, deletes the table of late replies once its elements have expired.
async fn next_change<T>(changes: &mut UnboundedReceiver<T>) -> Option<T> {
    if let Ok(change) = timeout(late_replies::LIFETIME, changes.recv()).await {
        return change;
    }
    late_replies::delete_table().await;
    changes.recv().await
}

pub(super) fn end_outdated(
    config: &Config,
    pods: &ChangedPods,
    exempt: &ExemptDestinations,
) -> netlink::Result<()> {
    if pods.is_empty() {
        return Ok(());
    }
    let addresses = netlink::Handle::new()?.addresses(None)?;
    let node = NodeSources {
        local: addresses.iter().map(|it| it.network.ip()).collect(),
        // This excludes egress addresses, which are neither permanent nor have a subnet.
        masquerading: addresses
            .iter()
            .filter(|it| it.permanent || it.network != it.network.ip().into())
            .map(|it| it.network.ip())
            .collect(),
        masquerades: config.masquerade,
    };
    let mut handle = conntrack::Handle::new()?;
    let outdated = handle.entries(|entry| node.is_outdated(entry, pods, exempt))?;
    debug!(
        pods = pods.len(),
        entries = outdated.len(),
        "deleting conntrack entries with an outdated source"
    );
    let connections: Vec<_> = outdated.iter().filter_map(EntryKey::original).collect();
    if let Err(error) = late_replies::block(&connections) {
        warn!(%error, "cannot drop late replies to the connections that change their source");
    }
    handle.delete_entries(outdated)
}

/// The source addresses that this node uses for connections without an egress address.
struct NodeSources {
    /// All of the node's addresses.
    local: BTreeSet<IpAddr>,
    /// The addresses that masquerading can choose.
    masquerading: BTreeSet<IpAddr>,
    /// The setting `masquerade`.
    masquerades: bool,
}

impl NodeSources {
    fn is_outdated(
        &self,
        entry: &Addresses,
        pods: &ChangedPods,
        exempt: &ExemptDestinations,
    ) -> bool {
        let pod = entry.initiator;
        let Some(handling) = pods.get(&pod) else {
            return false;
        };
        if exempt.contains(entry.responder) || self.local.contains(&entry.responder) {
            return false;
        }
        let source = entry.reply_destination;
        let is_masqueraded = self.masquerading.contains(&source);
        match handling {
            None => !is_masqueraded,
            // These connections must survive a failover, which changes only the treatment.
            Some(handling) if handling.exclusions.find(entry.responder).is_some() => {
                let is_ordinary = is_masqueraded || (!self.masquerades && source == pod);
                !is_ordinary
            }
            Some(handling) => handling.treatment.source(pod) != Some(source),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use egress::Treatment;

    use super::*;

    const POD: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 32, 1, 2));
    const NODE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 11));
    const EGRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 200));
    const PARTNER: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));
    const STORAGE: IpAddr = IpAddr::V4(Ipv4Addr::new(172, 20, 0, 5));

    #[test]
    fn only_connections_with_the_right_source_are_kept() {
        let translate = Some(Treatment::Translate(EGRESS));
        let forward = Some(Treatment::Forward {
            address: EGRESS,
            slot: 200,
        });
        let refuse = Some(Treatment::Refuse);
        for (treatment, server, masquerades, expected) in [
            (translate, PARTNER, true, vec![EGRESS]),
            (forward, PARTNER, true, vec![POD]),
            (refuse, PARTNER, true, vec![]),
            (None, PARTNER, true, vec![NODE]),
            (translate, STORAGE, true, vec![NODE]),
            (forward, STORAGE, true, vec![NODE]),
            (refuse, STORAGE, true, vec![NODE]),
            (forward, STORAGE, false, vec![POD, NODE]),
            (refuse, NODE, true, vec![POD, NODE, EGRESS]),
        ] {
            let node = NodeSources {
                local: [NODE, EGRESS].into(),
                masquerading: [NODE].into(),
                masquerades,
            };
            let handling = treatment.map(|treatment| Handling {
                treatment,
                exclusions: [STORAGE.into()].into_iter().collect(),
            });
            let pods = [(POD, handling)].into();
            let mut kept = vec![POD, NODE, EGRESS];
            kept.retain(|source| {
                let entry = Addresses {
                    initiator: POD,
                    destination: server,
                    responder: server,
                    reply_destination: *source,
                    is_closed: false,
                    is_unanswered: false,
                    port: None,
                };
                !node.is_outdated(&entry, &pods, &ExemptDestinations::new(&Config::default()))
            });
            assert_eq!(kept, expected, "{treatment:?} to {server}");
        }
    }
}
