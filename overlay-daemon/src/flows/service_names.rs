//! The names of Services. They are watched only while there are flows to translated addresses.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flows::Flow;
use futures_util::FutureExt;
use jiff::{SignedDuration, Timestamp};
use k8s_client::{Event, Key, Kind, Resource, Subscription};
use model::Problem;
use model::config::Config;
use policy::Protocol;
use serde::Deserialize;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::records::SharedRecords;
use crate::core::State;
use crate::kube;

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
        let frontends = self.frontends();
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
            let services = kube::client(&state, &config).await?.subscribe();
            self.follow(services, &state.shared()).await;
            *self.frontends() = HashMap::new();
        }
    }

    /// Returns when the names are no longer used.
    async fn follow(&self, mut services: Subscription<ApiService>, records: &SharedRecords) {
        let mut by_service = HashMap::<Key, Vec<Frontend>>::new();
        let (started, mut is_named) = (Timestamp::now(), false);
        let mut idle_at = Instant::now() + IDLE_TIME;
        loop {
            let event = tokio::select! {
                event = services.next() => event,
                () = sleep_until(idle_at) => {
                    if self.used.notified().now_or_never().is_none() {
                        return;
                    }
                    idle_at += IDLE_TIME;
                    continue;
                }
            };
            match event {
                Event::Set { key, object, .. } => {
                    let new = object.frontends();
                    let old = by_service.insert(key.clone(), new.clone());
                    self.replace(&key, &old.unwrap_or_default(), &new);
                }
                Event::Remove { key, .. } => {
                    self.replace(&key, &by_service.remove(&key).unwrap_or_default(), &[]);
                }
                Event::Synced { .. } if !std::mem::replace(&mut is_named, true) => {
                    // The address of an older flow may have been that of another Service.
                    let is_recent = |flow: &Flow| started.duration_since(flow.last) < MAX_AGE;
                    let name = |flow: &Flow| self.name(flow).filter(|_| is_recent(flow));
                    records.lock().history.name_services(name);
                }
                _ => {}
            }
        }
    }

    fn replace(&self, service: &Key, old: &[Frontend], new: &[Frontend]) {
        let mut frontends = self.frontends();
        for frontend in old {
            if frontends.get(frontend) == Some(service) {
                frontends.remove(frontend);
            }
        }
        frontends.extend(new.iter().map(|frontend| (*frontend, service.clone())));
    }

    fn frontends(&self) -> MutexGuard<'_, HashMap<Frontend, Key>> {
        self.frontends
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ApiService {
    spec: Spec,
    status: Status,
}

impl Resource for ApiService {
    const KIND: Kind = Kind::new("/api/v1/services");
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Spec {
    #[serde(rename = "clusterIPs")]
    cluster_ips: Vec<String>,
    #[serde(rename = "externalIPs")]
    external_ips: Vec<String>,
    ports: Vec<Port>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Port {
    protocol: String,
    port: u16,
    node_port: Option<u16>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    load_balancer: LoadBalancer,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LoadBalancer {
    ingress: Vec<Ingress>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Ingress {
    ip: String,
}

impl ApiService {
    fn frontends(&self) -> Vec<Frontend> {
        let Spec {
            cluster_ips,
            external_ips,
            ports,
        } = &self.spec;
        let balanced = self
            .status
            .load_balancer
            .ingress
            .iter()
            .map(|ingress| &ingress.ip);
        let addresses = cluster_ips.iter().chain(external_ips).chain(balanced);
        let addresses = addresses.filter_map(|address| address.parse().ok());
        let of_port = |port: &Port| {
            let protocol = Protocol::from_name(&port.protocol)
                .unwrap_or(Protocol::Tcp)
                .number();
            let (number, node_port) = (port.port, port.node_port.map(|number| (None, number)));
            let all = addresses
                .clone()
                .map(move |address| (Some(address), number))
                .chain(node_port);
            all.map(move |(address, port)| Frontend {
                address,
                protocol,
                port,
            })
        };
        ports.iter().flat_map(of_port).take(MAX_FRONTENDS).collect()
    }
}
