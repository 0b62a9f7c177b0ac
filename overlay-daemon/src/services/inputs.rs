//! Passes the Services, the Nodes, the ServiceCIDRs and the addresses of this host to the compiler.

use std::collections::BTreeMap;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use k8s_client::{Client, Key, Subscription};
use netlink::Address;
use node_api::config::Config;
use node_api::{Problem, state_files};
use services::api::ApiServiceCidr;
use services::{Compiler, Environment};
use tokio::sync::watch;

use super::environment;
use crate::core::{State, cache};
use crate::kube::former_copy::FormerCopy;
use crate::kube::progress::{Origin, Progress};
use crate::kube::service_store::{Reader, ServiceStore};
use crate::kube::{self, ApiServers};
use crate::membership::NodeFacts;
use crate::system::addresses;

pub(super) struct Inputs {
    config: Config,
    state: State,
    store: Reader,
    pub nodes: watch::Receiver<NodeFacts>,
    api_servers: watch::Receiver<ApiServers>,
    addresses: watch::Receiver<Vec<Address>>,
    range_watch: Subscription<ApiServiceCidr>,
    range_progress: Progress,
    ranges: BTreeMap<Key, Vec<IpNetwork>>,
    /// From `proxy.json`, if a kind is overdue and has no journal.
    former_environment: Option<Environment>,
    is_environment_applied: bool,
    /// Of all kinds together.
    progress: Progress,
}

impl Inputs {
    /// Spawns tasks on the caller's thread.
    pub fn new(config: Config, state: State, client: &Client) -> Self {
        let (out, addresses) = watch::channel(Vec::new());
        tokio::spawn(addresses::run(out));
        Self {
            store: state.shared::<ServiceStore>().reader(client, &config),
            nodes: state.watch(),
            api_servers: state.watch(),
            addresses,
            range_watch: kube::subscribe(client, &config, state_files::SERVICE_CIDRS),
            range_progress: Progress::default(),
            ranges: BTreeMap::new(),
            former_environment: None,
            is_environment_applied: false,
            progress: Progress::default(),
            config,
            state,
        }
    }

    /// Returns when [`Self::apply`] may have news. Cancel-safe.
    pub async fn changed(&mut self) {
        tokio::select! {
            () = self.store.changed() => return,
            Ok(()) = self.nodes.changed() => {}
            Ok(()) = self.api_servers.changed() => {}
            Ok(()) = self.addresses.changed() => {}
            event = self.range_watch.next() => if let Some((key, object)) = self.range_progress.apply(event) {
                self.ranges.remove(&key);
                self.ranges.extend(object.map(|object| (key, object.into_ranges())));
            },
        }
        self.is_environment_applied = false;
    }

    /// Returns false while objects may be missing, so that nothing must be written.
    pub fn apply(&mut self, compiler: &mut Compiler) -> bool {
        let services = self.store.read(|store, changed| {
            for key in changed.services {
                compiler.set_service(key.clone(), store.services().get(&key).cloned());
            }
            for key in changed.slices {
                compiler.set_slice(key.clone(), store.slices().get(&key).cloned());
            }
        });
        let mut progress = services.and(&self.range_progress);
        progress.origin = progress.origin.min(self.nodes.borrow().origin);
        if progress.origin != self.progress.origin {
            match progress.origin {
                Origin::Overdue => {
                    self.former_environment =
                        FormerCopy::load(&self.config).map(|copy| copy.environment)
                }
                Origin::ApiServer => {
                    cache::remove(&self.state, state_files::PROXY.path(&self.config.state_dir))
                }
                Origin::Pending | Origin::Disk => {}
            }
        }
        self.progress = progress;
        if !self.is_environment_applied {
            self.is_environment_applied = self.fill(compiler.next_environment_mut()).is_some();
        }
        self.is_environment_applied && services.origin >= Origin::Disk
    }

    /// Why changes do not arrive.
    pub fn problem(&self) -> Option<Problem> {
        self.progress.problem.clone()
    }

    /// `None` if a part is unknown.
    fn fill(&self, environment: &mut Environment) -> Option<()> {
        let (nodes, former) = (self.nodes.borrow(), self.former_environment.as_ref());
        if nodes.origin >= Origin::Disk {
            environment::set_nodes(environment, &nodes);
        } else {
            let former = former?.clone();
            environment.zone = former.zone;
            environment.node_addresses = former.node_addresses;
            environment.pod_cidrs = former.pod_cidrs;
            environment.all_node_addresses = former.all_node_addresses;
        }
        environment.service_cidrs = if self.range_progress.origin >= Origin::Disk {
            self.ranges
                .values()
                .flatten()
                .copied()
                .sorted()
                .dedup()
                .collect()
        } else {
            former?.service_cidrs.clone()
        };
        environment.api_servers = self.api_servers.borrow().addresses();
        let addresses = self.addresses.borrow();
        environment::set_host(
            environment,
            &self.config,
            addresses.iter().map(|address| address.network),
        );
        (!addresses.is_empty()).then_some(())
    }
}
