//! The external addresses of Services, and where they are served: what BGP, ARP and NDP announce.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use node_api::config::Config;
use services::{Key, Served, Service, Store, within};

use super::progress::{Origin, Progress};
use super::service_store::Reader;

/// The addresses of interest. Controllers assign those of load balancers, but everyone who may create a Service can choose its
/// `externalIPs`. Therefore both have their own ranges.
#[derive(Clone, Debug)]
pub struct Ranges {
    pub load_balancers: Vec<IpNetwork>,
    pub external_ips: Vec<IpNetwork>,
}

impl Ranges {
    pub fn contains(&self, address: IpAddr) -> bool {
        within(&self.load_balancers, address) || within(&self.external_ips, address)
    }
}

/// One address of one Service.
#[derive(Clone, Debug, PartialEq)]
pub struct ExternalAddress {
    pub address: IpAddr,
    pub served: Served,
    pub key: Key,
    pub service: Arc<Service>,
}

/// Follows the store.
#[derive(Debug)]
pub struct ExternalAddresses {
    reader: Reader,
    filter: Filter,
    by_service: BTreeMap<Key, Vec<ExternalAddress>>,
    progress: Progress,
}

#[derive(Debug)]
struct Filter {
    node: String,
    ranges: Ranges,
    /// The `externalIPs` that the proxy serves; `None` for all.
    allowed: Option<Vec<IpNetwork>>,
}

impl ExternalAddresses {
    pub fn new(reader: Reader, config: &Config, ranges: Ranges) -> Self {
        Self {
            reader,
            filter: Filter {
                node: config.node_name.clone(),
                ranges,
                allowed: config
                    .external_ip_ranges
                    .clone()
                    .filter(|_| config.services),
            },
            by_service: BTreeMap::new(),
            progress: Progress::default(),
        }
    }

    /// Returns when an address or the progress has changed. Cancel-safe.
    pub async fn changed(&mut self) {
        let mut has_changed = false;
        while !has_changed {
            self.reader.changed().await;
            let progress = self.reader.read(|store, changed| {
                for key in changed.services {
                    let new = self.filter.addresses(store, &key);
                    has_changed |= self.by_service.remove(&key).unwrap_or_default() != new;
                    if !new.is_empty() {
                        self.by_service.insert(key, new);
                    }
                }
            });
            has_changed |= progress != self.progress;
            self.progress = progress;
        }
    }

    /// `None` until the API server has listed the Services and their slices.
    pub fn current(&self) -> Option<impl Iterator<Item = &ExternalAddress>> {
        (self.progress.origin == Origin::ApiServer).then(|| self.by_service.values().flatten())
    }

    pub fn progress(&self) -> &Progress {
        &self.progress
    }
}

impl Filter {
    fn addresses(&self, store: &Store, key: &Key) -> Vec<ExternalAddress> {
        let Some(service) = store.services().get(key) else {
            return Vec::new();
        };
        let assigned = service
            .assigned_ips()
            .filter(|address| within(&self.ranges.load_balancers, *address));
        let chosen = service.external_ips.iter().copied().filter(|address| {
            within(&self.ranges.external_ips, *address)
                && self
                    .allowed
                    .as_ref()
                    .is_none_or(|allowed| within(allowed, *address))
        });
        let mut by_family = BTreeMap::new();
        let external = assigned.chain(chosen).map(|address| ExternalAddress {
            address,
            served: *by_family
                .entry(address.is_ipv4())
                .or_insert_with(|| store.served(key, address, &self.node)),
            key: key.clone(),
            service: Arc::clone(service),
        });
        external.collect()
    }
}
