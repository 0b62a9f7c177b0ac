//! The external addresses of Services that are announced with this node's pod CIDRs.
//!
//! An address is announced if this node can serve it, and its pool selects the node.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;

use node_api::Problem;
use node_api::config::{Bgp, Config};
use serde::{Deserialize, Serialize};
use services::Served;
use tokio::sync::watch;

use crate::core::cache::Cache;
use crate::core::{self, State};
use crate::kube;
use crate::kube::external_addresses::{ExternalAddresses, ExternalRanges};
use crate::kube::progress::Origin;
use crate::kube::service_store::{ServiceReader, ServiceStore};
use crate::membership::NodeFacts;

/// The Service addresses derived from the API server's data.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ServiceAddresses {
    /// The addresses to announce. `None` before all Services and endpoints are known, unless an
    /// earlier daemon has stored them.
    pub addresses: Option<BTreeSet<IpAddr>>,
    /// Why the addresses are not known, or not updated.
    pub problem: Option<Problem>,
}

/// The content of `services.json`.
#[derive(Serialize, Deserialize)]
struct StoredAddresses {
    addresses: BTreeSet<IpAddr>,
}

/// Watches Services and EndpointSlices, and publishes the addresses in the ranges of `speaker`.
pub(super) async fn run(
    state: &State,
    config: &Config,
    speaker: &Bgp,
    out: watch::Sender<ServiceAddresses>,
) -> Infallible {
    let cache = Cache::new(
        state,
        node_api::state_files::BGP_SERVICES.path(&config.state_dir),
        "after a restart, the addresses of Services are announced only when the API server is reachable",
    );
    match kube::client(state, config).await {
        Ok(client) => {
            let reader = state.shared::<ServiceStore>().reader(&client, config);
            follow(reader, state.watch(), config, speaker, &cache, &out).await
        }
        // The membership source reports the same problem and ends the daemon.
        Err(_) => std::future::pending().await,
    }
}

/// Publishes and saves the addresses whenever Services or Nodes change. If their initial lists are
/// late, publishes the addresses that a previous daemon saved.
async fn follow(
    reader: ServiceReader,
    mut nodes: watch::Receiver<NodeFacts>,
    config: &Config,
    speaker: &Bgp,
    cache: &Cache<StoredAddresses>,
    out: &watch::Sender<ServiceAddresses>,
) -> Infallible {
    let ranges = ExternalRanges {
        load_balancers: speaker.services.clone(),
        external_ips: speaker.external_ips.clone(),
    };
    let mut watch = ExternalAddresses::new(reader, config, ranges.clone());
    let mut stored = cache.load().map(|stored| stored.addresses);
    let mut addresses = None;
    loop {
        tokio::select! {
            () = watch.changed() => {}
            Ok(()) = nodes.changed() => {}
        }
        let nodes = nodes.borrow_and_update();
        // An `Origin` says where the objects come from, and its values are ordered: `Pending` (the
        // first list is incomplete), `Overdue` (it is late), `Disk` (a stored copy is used),
        // `ApiServer`.
        let are_nodes_known = nodes.origin >= Origin::Disk;
        let is_loading = watch.progress().origin.min(nodes.origin) <= Origin::Pending;
        if let Some(externals) = watch.current().filter(|_| are_nodes_known) {
            let current: BTreeSet<IpAddr> = externals
                .filter(|external| {
                    external.served == Served::Here && nodes.may_announce(config, external.address)
                })
                .map(|external| external.address)
                .collect();
            if stored.as_ref() != Some(&current) {
                stored = Some(current.clone());
                cache.store(StoredAddresses { addresses: current });
            }
            addresses.clone_from(&stored);
        } else if addresses.is_none() && !is_loading {
            // The ranges may have been changed since the addresses were stored.
            addresses = stored.as_ref().map(|stored| {
                stored
                    .iter()
                    .copied()
                    .filter(|address| ranges.contains(*address))
                    .collect()
            });
        }
        core::publish(
            out,
            ServiceAddresses {
                addresses: addresses.clone(),
                problem: watch.progress().problem.clone(),
            },
        );
    }
}

#[cfg(test)]
mod tests;
