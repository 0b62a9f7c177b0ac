//! The external addresses of Services, and where they are served: what BGP, ARP and NDP announce.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;
use ipnetwork::IpNetwork;
use node_api::config::Config;
use services::{Key, Served, Service, Store, within};

use super::progress::{Origin, WatchProgress};
use super::service_store::ServiceReader;

/// The ranges to announce. Load balancer IPs and `externalIPs` have separate ranges, because
/// controllers assign the former, whereas anyone who can create a Service can choose the latter.
#[derive(Clone, Debug)]
pub struct ExternalRanges {
    pub load_balancers: Vec<IpNetwork>,
    pub external_ips: Vec<IpNetwork>,
}

impl ExternalRanges {
    pub fn contains(&self, address: IpAddr) -> bool {
        within(&self.load_balancers, address) || within(&self.external_ips, address)
    }
}

/// One address of one Service.
#[derive(Clone, Debug, PartialEq)]
pub struct ExternalAddress {
    pub address: IpAddr,
    /// Where the Service has endpoints for the address.
    pub served: Served,
    pub key: Key,
    pub service: Arc<Service>,
}

/// The external addresses of all Services that are in certain ranges, kept up to date from the
/// store.
#[derive(Debug)]
pub struct ExternalAddresses {
    reader: ServiceReader,
    filter: AddressFilter,
    by_service: BTreeMap<Key, Vec<ExternalAddress>>,
    progress: WatchProgress,
}

#[derive(Debug)]
struct AddressFilter {
    /// The name of this node.
    node: String,
    ranges: ExternalRanges,
    /// The `externalIPs` that the proxy serves; `None` for all.
    allowed: Option<Vec<IpNetwork>>,
}

impl ExternalAddresses {
    pub fn new(reader: ServiceReader, config: &Config, ranges: ExternalRanges) -> Self {
        // The setting restricts only Heddle's own proxy.
        let allowed = config.services.then(|| config.external_ip_ranges.clone());
        Self {
            reader,
            filter: AddressFilter {
                node: config.node_name.clone(),
                ranges,
                allowed,
            },
            by_service: BTreeMap::new(),
            progress: WatchProgress::default(),
        }
    }

    /// Waits until an address or the watch progress changes. Cancel-safe.
    pub async fn changed(&mut self) {
        loop {
            self.reader.changed().await;
            let has_changed = self.read_store();
            if has_changed {
                return;
            }
        }
    }

    /// Takes the changes from the store. Returns whether an address or the progress is different.
    fn read_store(&mut self) -> bool {
        let mut has_changed = false;
        let progress = self.reader.read(|store, changed| {
            for key in changed.services {
                let new = self.filter.addresses(store, &key);
                let old = self.by_service.remove(&key).unwrap_or_default();
                has_changed |= old != new;
                if !new.is_empty() {
                    self.by_service.insert(key, new);
                }
            }
        });
        has_changed |= progress != self.progress;
        self.progress = progress;
        has_changed
    }

    /// The addresses; `None` until the API server has listed the Services and their slices.
    pub fn current(&self) -> Option<impl Iterator<Item = &ExternalAddress>> {
        (self.progress.origin == Origin::ApiServer).then(|| self.by_service.values().flatten())
    }

    pub fn progress(&self) -> &WatchProgress {
        &self.progress
    }
}

impl AddressFilter {
    /// The Service's addresses that are in the announced ranges. Empty if it does not exist.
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
        // Finding the endpoints is expensive, and the result depends only on the family.
        let mut served_by_family = BTreeMap::new();
        let mut external = Vec::new();
        for address in assigned.chain(chosen) {
            let served = served_by_family
                .entry(IpFamily::of(address))
                .or_insert_with(|| store.served(key, address, &self.node));
            external.push(ExternalAddress {
                address,
                served: *served,
                key: key.clone(),
                service: Arc::clone(service),
            });
        }
        external
    }
}
