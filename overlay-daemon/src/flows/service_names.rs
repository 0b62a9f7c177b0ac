//! Looks up Service names for flows. Services are watched only while there are flows to translated
//! addresses.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use flows::Flow;
use futures_util::FutureExt;
use jiff::{SignedDuration, Timestamp};
use node_api::Problem;
use node_api::config::Config;
use parking_lot::Mutex;
use services::{Key, Service, ServicePort};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::records::SharedRecords;
use crate::core::State;
use crate::kube;
use crate::kube::progress::Origin;
use crate::kube::service_store::{ServiceReader, ServiceStore};

/// The watch ends after this time without a translated connection.
const IDLE_TIME: Duration = Duration::from_secs(3600);
/// Flows that predate the watch by more than this are not named retroactively.
const MAX_AGE: SignedDuration = SignedDuration::from_secs(60);
/// The limit per Service, which has a frontend for every combination of address and port.
const MAX_FRONTENDS: usize = 4096;

/// Clones share the names.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceNames {
    frontends: Arc<Mutex<HashMap<Frontend, Key>>>,
    /// Notified by each lookup, which starts the watch or keeps it running.
    used: Arc<Notify>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Frontend {
    /// `None` for a node port.
    address: Option<IpAddr>,
    protocol: u8,
    port: u16,
}

impl ServiceNames {
    /// Returns the flow's Service as `namespace/name`. The first call starts the watch, which later
    /// fills in the missing names in the history.
    pub fn name(&self, flow: &Flow) -> Option<Arc<str>> {
        let service = flow.service.as_ref()?;
        self.used.notify_one();
        let frontends = self.frontends.lock();
        let find = |address| {
            frontends.get(&Frontend {
                address,
                protocol: flow.protocol,
                port: service.port,
            })
        };
        // Node ports are stored without an address, because they are served on every node's
        // addresses.
        find(Some(service.address)).or_else(|| find(None)).cloned()
    }

    /// Watches the Services from the first lookup until lookups stop, then waits for the next one.
    pub async fn run(self, config: Config, state: State) -> Result<(), Problem> {
        loop {
            self.used.notified().await;
            let client = kube::client(&state, &config).await?;
            let services = state.shared::<ServiceStore>().reader(&client, &config);
            self.follow(services, &state.shared()).await;
            *self.frontends.lock() = HashMap::new();
        }
    }

    /// Keeps the frontends up to date, and names the history's recent flows once the Services are
    /// first known. Returns after [`IDLE_TIME`] without a lookup.
    async fn follow(&self, services: ServiceReader, records: &SharedRecords) {
        let mut by_service = HashMap::<Key, Arc<Service>>::new();
        let started = Timestamp::now();
        let mut is_named = false;
        let mut idle_at = Instant::now() + IDLE_TIME;
        loop {
            tokio::select! {
                () = services.changed() => {}
                () = sleep_until(idle_at) => {
                    // `Notify` keeps one notification, so this tells whether there was a lookup
                    // since the last check.
                    let was_used = self.used.notified().now_or_never().is_some();
                    if !was_used {
                        return;
                    }
                    idle_at += IDLE_TIME;
                    continue;
                }
            }
            let progress = services.read(|store, changed| {
                for key in changed.services {
                    let old = by_service.remove(&key);
                    let new = store.services().get(&key);
                    if old.as_ref() != new {
                        let old = old.as_deref().map(frontends).unwrap_or_default();
                        let new = new.map(|service| frontends(service)).unwrap_or_default();
                        self.replace(&key, &old, &new);
                    }
                    if let Some(new) = new {
                        by_service.insert(key, Arc::clone(new));
                    }
                }
            });
            // From `Disk` on, we have a complete list of Services, from either the stored copy or
            // the API server.
            if progress.origin >= Origin::Disk && !is_named {
                is_named = true;
                // An older flow's address may have belonged to a different Service at the time.
                let is_recent = |flow: &Flow| started.duration_since(flow.last) < MAX_AGE;
                let name = |flow: &Flow| self.name(flow).filter(|_| is_recent(flow));
                records.lock().history.name_services(name);
            }
        }
    }

    /// Replaces a Service's frontends, leaving alone any that another Service has taken over.
    fn replace(&self, service: &Key, old: &[Frontend], new: &[Frontend]) {
        let mut frontends = self.frontends.lock();
        for frontend in old {
            if frontends.get(frontend) == Some(service) {
                frontends.remove(frontend);
            }
        }
        frontends.extend(new.iter().map(|frontend| (*frontend, service.clone())));
    }
}

/// Each combination of a Service's addresses and ports, and its node ports, up to
/// [`MAX_FRONTENDS`].
fn frontends(service: &Service) -> Vec<Frontend> {
    let of_port = |ServicePort { port, node_port }: &ServicePort| {
        let protocol = port.protocol.number();
        let port = port.number;
        let at_addresses = service.addresses().map(move |address| Frontend {
            address: Some(address),
            protocol,
            port,
        });
        let at_nodes = node_port.map(|port| Frontend {
            address: None,
            protocol,
            port,
        });
        at_addresses.chain(at_nodes)
    };
    service
        .ports
        .iter()
        .flat_map(of_port)
        .take(MAX_FRONTENDS)
        .collect()
}
