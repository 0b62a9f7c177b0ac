//! The external addresses of Services that are announced with this node's pod CIDRs.
//!
//! An address is announced if a pod of the Service is ready; with `externalTrafficPolicy: Local`, only if such a pod is on this node.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;

use k8s_client::Client;
use model::Problem;
use model::config::{Bgp, Config};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::core::cache::Cache;
use crate::core::{self, State};
use crate::kube;
use crate::load_balancer::service_watch::{ExternalService, Ranges, Readiness, ServiceWatch};

/// What the API server has reported.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ServiceAddresses {
    /// The addresses to announce. `None` before all Services and endpoints are known, unless an earlier daemon has stored them.
    pub addresses: Option<BTreeSet<IpAddr>>,
    /// Why they are not known, or not updated.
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
        model::state_files::BGP_SERVICES.path(&config.state_dir),
        "after a restart, the addresses of Services are announced only when the API server is reachable",
    );
    match kube::client(state, config).await {
        Ok(client) => follow(&client, &config.node_name, speaker, &cache, &out).await,
        // The membership source reports the same problem and ends the daemon.
        Err(_) => std::future::pending().await,
    }
}

async fn follow(
    client: &Client,
    node: &str,
    speaker: &Bgp,
    cache: &Cache<StoredAddresses>,
    out: &watch::Sender<ServiceAddresses>,
) -> Infallible {
    let ranges = Ranges {
        load_balancers: speaker.services.clone(),
        external_ips: speaker.external_ips.clone(),
    };
    let mut watch = ServiceWatch::new(client, node, ranges.clone());
    let mut stored = cache.load().map(|stored| stored.addresses);
    let mut addresses = None;
    loop {
        watch.changed().await;
        if let Some(current) = watch.services().map(announced) {
            if stored.as_ref() != Some(&current) {
                stored = Some(current.clone());
                cache.store(StoredAddresses { addresses: current });
            }
            addresses.clone_from(&stored);
        } else if addresses.is_none() && watch.is_overdue() {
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
                problem: watch.problem(),
            },
        );
    }
}

fn announced<'a>(
    services: impl Iterator<Item = (&'a ExternalService, Readiness)>,
) -> BTreeSet<IpAddr> {
    services
        .filter(|(service, readiness)| {
            *readiness
                >= if service.is_local {
                    Readiness::Local
                } else {
                    Readiness::Remote
                }
        })
        .flat_map(|(service, _)| service.addresses.iter().copied())
        .collect()
}

#[cfg(test)]
mod tests;
