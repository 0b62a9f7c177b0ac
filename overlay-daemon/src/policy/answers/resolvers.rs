//! The addresses of the trusted resolvers. They come from `trusted_resolvers` if it is set, and
//! otherwise from the DNS Service and any node-local DNS cache.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::net::IpAddr;

use base::lenient;
use k8s_client::{Client, Event, Kind, Resource};
use nix::net::if_::if_nametoindex;
use node_api::config::Config;
use node_api::names::DNS_CACHE_INTERFACE;
use node_api::state_files;
use node_api::status::PolicyState;
use serde::Deserialize;
use tokio::sync::watch;
use tracing::debug;

use crate::core::State;
use crate::core::cache::Cache;

/// The resolvers whose answers open addresses.
pub struct Resolvers {
    /// The configured addresses, or else the DNS Service's.
    addresses: watch::Sender<BTreeSet<IpAddr>>,
    /// The addresses of the node-local cache, as last read.
    local: watch::Sender<BTreeSet<IpAddr>>,
    /// Why `addresses` may be empty.
    failure: watch::Sender<Option<String>>,
    /// `None` if the addresses are configured.
    cache: Option<Cache<BTreeSet<IpAddr>>>,
    has_history: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SystemService {
    #[serde(deserialize_with = "lenient::field")]
    metadata: Metadata,
    #[serde(deserialize_with = "lenient::field")]
    spec: ServiceSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Metadata {
    #[serde(deserialize_with = "lenient::field")]
    name: String,
    #[serde(deserialize_with = "lenient::field")]
    labels: ServiceLabels,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ServiceLabels {
    #[serde(rename = "k8s-app", deserialize_with = "lenient::field")]
    app: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ServiceSpec {
    /// Empty for a headless Service, which has "None" in place of an address.
    #[serde(rename = "clusterIPs", deserialize_with = "lenient::field")]
    cluster_ips: Vec<IpAddr>,
}

impl Resource for SystemService {
    const KIND: Kind = Kind::new("/api/v1/namespaces/kube-system/services");
}

impl Resolvers {
    /// Starts with the configured addresses, or else the ones that a previous daemon discovered.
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
            Some(cache) => cache.load().unwrap_or_default(),
            None => config.trusted_resolvers.iter().flatten().copied().collect(),
        };
        // `problem` reports this text only if there is no address.
        let failure = cache
            .is_none()
            .then(|| "\"trusted_resolvers\" is empty".to_owned());
        Self {
            addresses: watch::Sender::new(addresses),
            local: watch::Sender::default(),
            failure: watch::Sender::new(failure),
            cache,
            has_history: config.flow_history,
        }
    }

    /// Whether a resolver's answers are trusted. For an unknown resolver, this rereads the
    /// node-local cache's addresses: the cache may have just started, and its first answer must
    /// count.
    pub(super) fn is_trusted(&self, resolver: IpAddr) -> bool {
        if self.addresses.borrow().contains(&resolver) || self.local.borrow().contains(&resolver) {
            return true;
        }
        self.reload_local();
        self.local.borrow().contains(&resolver)
    }

    /// Why no resolver is trusted. `None` if there is one, or if discovery has not failed yet.
    pub(super) fn problem(&self) -> Option<String> {
        let failure = self.failure.borrow().clone()?;
        if !self.addresses.borrow().is_empty() {
            return None;
        }
        self.reload_local();
        let has_none = self.local.borrow().is_empty();
        has_none.then(|| format!("no resolver is trusted: {failure}"))
    }

    /// Watches the DNS Service. With `flow_history`, the watch starts immediately. Otherwise it
    /// starts once any policy has domain names, which happens before that policy's pods reach this
    /// node.
    pub async fn discover(
        &self,
        client: &Client,
        mut policies: watch::Receiver<Option<PolicyState>>,
    ) -> Infallible {
        // Without a cache, the resolvers are configured, and there is nothing to discover.
        let Some(cache) = &self.cache else {
            match pending::<Infallible>().await {}
        };
        let has_names = |state: &PolicyState| !state.domain_policies.is_empty();
        let is_needed =
            |state: &Option<_>| self.has_history || state.as_ref().is_some_and(has_names);
        // The channel cannot close, because the daemon's state keeps the sender alive.
        let _ = policies.wait_for(is_needed).await;
        let mut subscription = client.subscribe::<SystemService>();
        let mut services = BTreeMap::new();
        let mut is_complete = false;
        loop {
            match subscription.next().await {
                Event::Set { key, object, .. } => {
                    services.insert(key, object.dns_addresses());
                }
                Event::Remove { key, .. } => {
                    services.remove(&key);
                }
                Event::Listing { .. } => is_complete = false,
                Event::Synced { .. } => is_complete = true,
                Event::Failed(failure) => {
                    self.failure.send_replace(Some(failure.error.to_string()));
                    continue;
                }
                _ => {}
            }
            // A partial list would revoke trust in a Service that it has not reached yet.
            if is_complete {
                self.set_addresses(services.values().flatten().copied().collect(), cache);
            }
        }
    }

    /// Trusts and stores the addresses of the DNS Service.
    fn set_addresses(&self, found: BTreeSet<IpAddr>, cache: &Cache<BTreeSet<IpAddr>>) {
        let absence = "kube-system has no Service kube-dns";
        self.failure
            .send_replace(found.is_empty().then(|| absence.to_owned()));
        if found != *self.addresses.borrow() {
            cache.store(found.clone());
            self.addresses.send_replace(found);
        }
    }

    /// Reads the addresses of the node-local cache, unless the resolvers are configured.
    fn reload_local(&self) {
        if self.cache.is_none() {
            return;
        }
        match local_cache() {
            Ok(addresses) => {
                self.local.send_replace(addresses);
            }
            Err(error) => debug!(%error, "cannot read the addresses of the node-local DNS cache"),
        }
    }
}

impl SystemService {
    /// The cluster IPs if this is the DNS Service, and none otherwise. RKE2 and Kubespray give that
    /// Service a different name, but the same label.
    fn dns_addresses(&self) -> Vec<IpAddr> {
        if self.metadata.name != "kube-dns" && self.metadata.labels.app != "kube-dns" {
            return Vec::new();
        }
        self.spec.cluster_ips.clone()
    }
}

/// The addresses on the interface of a node-local DNS cache; none if that interface does not exist.
fn local_cache() -> netlink::Result<BTreeSet<IpAddr>> {
    // Unlike a netlink query, this does not wait for the RTNL lock.
    let Ok(index) = if_nametoindex(DNS_CACHE_INTERFACE) else {
        return Ok(BTreeSet::new());
    };
    let addresses = netlink::Handle::new()?.addresses(Some(index))?;
    Ok(addresses
        .iter()
        .map(|address| address.network.ip())
        .collect())
}
