//! Passes the Services, the Nodes, the ServiceCIDRs and the addresses of this host to the compiler.
//!
//! Services and EndpointSlices come from the shared store. All other inputs make up the compiler's
//! environment, which is filled again after any of them has changed.

use std::collections::BTreeMap;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use k8s_client::{Client, Event, Key, Subscription};
use netlink::Address;
use node_api::config::Config;
use node_api::{Problem, state_files};
use services::api::ApiServiceCidr;
use services::{Compiler, Environment};
use tokio::sync::watch;

use super::environment;
use crate::core::State;
use crate::kube::progress::{Origin, WatchProgress};
use crate::kube::service_store::{ServiceReader, ServiceStore};
use crate::kube::{self, ApiServers};
use crate::membership::NodeFacts;

/// Provides everything that the Services loop compiles.
pub(super) trait ServiceInputs {
    /// Returns when there may be changes for [`Self::apply`]. Cancel-safe.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;

    /// Passes the changes to the compiler. Returns false while objects may still be missing, in
    /// which case nothing may be written.
    fn apply(&mut self, compiler: &mut Compiler) -> bool;

    /// Why updates are not arriving, as of the last [`Self::apply`].
    fn problem(&self) -> Option<Problem>;

    fn nodes(&self) -> &watch::Receiver<NodeFacts>;
}

/// The inputs from the API server, or from their copies on disk, and from this host.
pub(super) struct ClusterInputs {
    config: Config,
    store: ServiceReader,
    nodes: watch::Receiver<NodeFacts>,
    api_servers: watch::Receiver<ApiServers>,
    addresses: watch::Receiver<Vec<Address>>,
    cidr_watch: Subscription<ApiServiceCidr>,
    cidr_progress: WatchProgress,
    /// The ranges of each ServiceCIDR.
    service_cidrs: BTreeMap<Key, Vec<IpNetwork>>,
    /// Whether the compiler's environment is complete and up to date.
    is_environment_applied: bool,
    problem: Option<Problem>,
}

impl ClusterInputs {
    /// `addresses` are this host's addresses. The watches spawn their tasks on the caller's thread.
    pub fn new(
        config: Config,
        state: &State,
        client: &Client,
        addresses: watch::Receiver<Vec<Address>>,
    ) -> Self {
        Self {
            store: state.shared::<ServiceStore>().reader(client, &config),
            nodes: state.watch(),
            api_servers: state.watch(),
            addresses,
            cidr_watch: kube::subscribe(client, &config, state_files::SERVICE_CIDRS),
            cidr_progress: WatchProgress::default(),
            service_cidrs: BTreeMap::new(),
            is_environment_applied: false,
            problem: None,
            config,
        }
    }

    fn handle_cidr_event(&mut self, event: Event<ApiServiceCidr>) {
        let Some((key, object)) = self.cidr_progress.apply(event) else {
            return;
        };
        if let Some(object) = object {
            self.service_cidrs.insert(key, object.into_ranges());
        } else {
            self.service_cidrs.remove(&key);
        }
    }

    /// Fills `environment` from the current inputs. Returns whether all inputs are known.
    fn fill_environment(&self, environment: &mut Environment) -> bool {
        let nodes = self.nodes.borrow();
        if nodes.origin.min(self.cidr_progress.origin) < Origin::Disk {
            return false;
        }
        environment::set_nodes(environment, &nodes);
        let ranges = self.service_cidrs.values().flatten().copied();
        environment.service_cidrs = ranges.sorted().dedup().collect();
        environment.api_servers = self.api_servers.borrow().addresses();
        let addresses = self.addresses.borrow();
        let networks = addresses.iter().map(|address| address.network);
        environment::set_host(environment, &self.config, networks);
        // Every host has a loopback address, so an empty list means that it has not been read yet.
        !addresses.is_empty()
    }
}

impl ServiceInputs for ClusterInputs {
    async fn changed(&mut self) {
        tokio::select! {
            // Services and slices are not part of the environment.
            () = self.store.changed() => return,
            Ok(()) = self.nodes.changed() => {}
            Ok(()) = self.api_servers.changed() => {}
            Ok(()) = self.addresses.changed() => {}
            event = self.cidr_watch.next() => self.handle_cidr_event(event),
        }
        self.is_environment_applied = false;
    }

    fn apply(&mut self, compiler: &mut Compiler) -> bool {
        let store_progress = self.store.read(|store, changed| {
            for key in changed.services {
                compiler.set_service(key.clone(), store.services().get(&key).cloned());
            }
            for key in changed.slices {
                compiler.set_slice(key.clone(), store.slices().get(&key).cloned());
            }
        });
        self.problem = store_progress.and(&self.cidr_progress).problem;
        if !self.is_environment_applied {
            self.is_environment_applied = self.fill_environment(compiler.next_environment_mut());
        }
        self.is_environment_applied && store_progress.origin >= Origin::Disk
    }

    fn problem(&self) -> Option<Problem> {
        self.problem.clone()
    }

    fn nodes(&self) -> &watch::Receiver<NodeFacts> {
        &self.nodes
    }
}

#[cfg(test)]
mod tests;
