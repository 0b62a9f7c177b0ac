//! The addresses of the trusted resolvers: those of `trusted_resolvers`, or else of the DNS Service and a node-local cache.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::net::IpAddr;
use std::time::Duration;

use k8s_client::{ApiError, Client, Kind};
use node_api::config::Config;
use node_api::names::DNS_CACHE_INTERFACE;
use node_api::state_files;
use node_api::status::PolicyState;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::core::State;
use crate::core::cache::Cache;

const SERVICES: Kind = Kind::new("/api/v1/namespaces/kube-system/services");
/// The answer of an unknown resolver makes the daemon look again, at most at these intervals.
const LOCAL_INTERVAL: Duration = Duration::from_secs(2);
const LIST_INTERVAL: Duration = Duration::from_secs(300);

pub struct Resolvers {
    addresses: watch::Sender<BTreeSet<IpAddr>>,
    /// Why the last list of the Services had no result.
    failure: watch::Sender<Option<String>>,
    /// `None` if the addresses are configured.
    cache: Option<Cache<BTreeSet<IpAddr>>>,
    has_history: bool,
    miss: Notify,
}

impl Resolvers {
    pub(super) fn new(config: &Config, state: &State) -> Self {
        let consequence = "after a restart, domainNames need the API server";
        let cache = config.trusted_resolvers.is_none().then(|| {
            Cache::<BTreeSet<IpAddr>>::new(
                state,
                state_files::RESOLVERS.path(&config.state_dir),
                consequence,
            )
        });
        let addresses = match &cache {
            Some(cache) => &cache.load().unwrap_or_default() | &local_cache().unwrap_or_default(),
            None => config.trusted_resolvers.iter().flatten().copied().collect(),
        };
        let failure = cache
            .is_none()
            .then(|| "\"trusted_resolvers\" is empty".to_owned());
        Self {
            addresses: watch::Sender::new(addresses),
            failure: watch::Sender::new(failure),
            cache,
            has_history: config.flow_history,
            miss: Notify::new(),
        }
    }

    pub(super) fn contains(&self, resolver: IpAddr) -> bool {
        let is_trusted = self.addresses.borrow().contains(&resolver);
        if !is_trusted {
            self.miss.notify_one();
        }
        is_trusted
    }

    pub(super) fn problem(&self) -> Option<String> {
        let failure = self
            .failure
            .borrow()
            .clone()
            .filter(|_| self.addresses.borrow().is_empty())?;
        Some(format!("no resolver is trusted: {failure}"))
    }

    /// Begins when a policy has domain names, before its pods come to this node.
    pub async fn discover(
        &self,
        client: &Client,
        mut policies: watch::Receiver<Option<PolicyState>>,
    ) -> Infallible {
        let Some(cache) = &self.cache else {
            return pending().await;
        };
        drop(
            policies
                .wait_for(|state| {
                    self.has_history
                        || state
                            .as_ref()
                            .is_some_and(|state| !state.domain_policies.is_empty())
                })
                .await,
        );
        let (mut services, mut next_list, mut delay) = (
            cache.load().unwrap_or_default(),
            Instant::now(),
            LOCAL_INTERVAL,
        );
        loop {
            if Instant::now() >= next_list {
                (next_list, delay) = (Instant::now() + delay, LIST_INTERVAL.min(delay * 2));
                match dns_services(client).await {
                    Ok(found) => {
                        self.failure.send_replace(
                            found
                                .is_empty()
                                .then(|| "kube-system has no Service kube-dns".to_owned()),
                        );
                        if found != services {
                            cache.store(found.clone());
                            services = found;
                        }
                    }
                    Err(error) => _ = self.failure.send_replace(Some(error.to_string())),
                }
            }
            self.addresses
                .send_replace(&services | &local_cache().unwrap_or_default());
            sleep(LOCAL_INTERVAL).await;
            self.miss.notified().await;
        }
    }
}

/// RKE2 and Kubespray give the Service another name, but the same label.
async fn dns_services(client: &Client) -> Result<BTreeSet<IpAddr>, ApiError> {
    let mut addresses = BTreeSet::new();
    client
        .list(SERVICES, |key, service: Value| {
            if &*key == "kube-system/kube-dns"
                || service["metadata"]["labels"]["k8s-app"] == "kube-dns"
            {
                addresses.extend(
                    Vec::<IpAddr>::deserialize(&service["spec"]["clusterIPs"]).unwrap_or_default(),
                );
            }
        })
        .await?;
    Ok(addresses)
}

fn local_cache() -> Option<BTreeSet<IpAddr>> {
    let mut handle = netlink::Handle::new().ok()?;
    let link = handle.link(DNS_CACHE_INTERFACE).ok()??;
    Some(
        handle
            .addresses(Some(link.index))
            .ok()?
            .iter()
            .map(|address| address.network.ip())
            .collect(),
    )
}
