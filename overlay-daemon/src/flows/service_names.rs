//! The names of Services. They are followed only while there are flows to translated addresses.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base::sync::Mutex;
use flows::Flow;
use futures_util::FutureExt;
use jiff::{SignedDuration, Timestamp};
use node_api::Problem;
use node_api::config::Config;
use services::{Key, Service, ServicePort};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::records::SharedRecords;
use crate::core::State;
use crate::kube;
use crate::kube::progress::Origin;
use crate::kube::service_store::{Reader, ServiceStore};

/// The watch ends after this time without a translated connection.
const IDLE_TIME: Duration = Duration::from_secs(3600);
/// Flows that precede the watch by more than this get no name later.
const MAX_AGE: SignedDuration = SignedDuration::from_secs(60);
/// For one Service, whose frontends are the product of its addresses and ports.
const MAX_FRONTENDS: usize = 4096;

/// Clones share the names.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceNames {
    frontends: Arc<Mutex<HashMap<Frontend, Key>>>,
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
    /// `namespace/name` of the flow's Service. The first call starts the watch, which adds the missing names to the history.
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
        find(Some(service.address)).or_else(|| find(None)).cloned()
    }

    pub async fn run(self, config: Config, state: State) -> Result<(), Problem> {
        loop {
            self.used.notified().await;
            let client = kube::client(&state, &config).await?;
            let services = state.shared::<ServiceStore>().reader(&client, &config);
            self.follow(services, &state.shared()).await;
            *self.frontends.lock() = HashMap::new();
        }
    }

    /// Returns when the names are no longer used.
    async fn follow(&self, services: Reader, records: &SharedRecords) {
        let mut by_service = HashMap::<Key, Arc<Service>>::new();
        let (started, mut is_named) = (Timestamp::now(), false);
        let mut idle_at = Instant::now() + IDLE_TIME;
        loop {
            tokio::select! {
                () = services.changed() => {}
                () = sleep_until(idle_at) => {
                    if self.used.notified().now_or_never().is_none() {
                        return;
                    }
                    idle_at += IDLE_TIME;
                    continue;
                }
            }
            let progress = services.read(|store, changed| {
                for key in changed.services {
                    let (old, new) = (by_service.remove(&key), store.services().get(&key));
                    if old.as_ref() != new {
                        let [old, new] = [old.as_ref(), new].map(|service| {
                            service
                                .map(|service| frontends(service))
                                .unwrap_or_default()
                        });
                        self.replace(&key, &old, &new);
                    }
                    by_service.extend(new.map(|new| (key, Arc::clone(new))));
                }
            });
            if progress.origin >= Origin::Disk && !std::mem::replace(&mut is_named, true) {
                // The address of an older flow may have been that of another Service.
                let is_recent = |flow: &Flow| started.duration_since(flow.last) < MAX_AGE;
                let name = |flow: &Flow| self.name(flow).filter(|_| is_recent(flow));
                records.lock().history.name_services(name);
            }
        }
    }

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

fn frontends(service: &Service) -> Vec<Frontend> {
    let of_port = |ServicePort { port, node_port }: &ServicePort| {
        let (protocol, number) = (port.protocol.number(), port.number);
        let all = service
            .addresses()
            .map(move |address| (Some(address), number))
            .chain(node_port.map(|number| (None, number)));
        all.map(move |(address, port)| Frontend {
            address,
            protocol,
            port,
        })
    };
    service
        .ports
        .iter()
        .flat_map(of_port)
        .take(MAX_FRONTENDS)
        .collect()
}
