//! The inputs to the checks: the configuration, the daemon's status, and the kernel.

use std::time::Duration;
use std::{fs, io, thread};

use local_node::client;
use local_node::firewall::Blockade;
use netlink::sysctl::Tree;
use netlink::{Handle, nft};
use node_api::config::{Config, MembershipKind};
use node_api::names::DEVICE;
use node_api::status::Status;
use node_host::pod_network::PodNetwork;
use overlay_daemon::inspect;

use crate::services;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The inputs that all checks share.
pub struct Context<'a> {
    pub config: &'a Config,
    /// The daemon's status, or the error from requesting it.
    pub status: Result<Status, client::Error>,
    /// The netlink handle for links, addresses, routes and neighbours.
    pub route: Handle,
    pub nft: nft::Handle,
    /// The interface that connects this node to the underlay.
    pub uplink: Option<String>,
    /// The firewall chains on this host that refuse cluster traffic. The `forwarding` check fills
    /// this in for later checks.
    pub blockades: Vec<Blockade>,
}

impl<'a> Context<'a> {
    pub fn new(config: &'a Config, status: Result<Status, client::Error>) -> netlink::Result<Self> {
        let mut route = Handle::new()?;
        // The daemon reports why there is no uplink. The checks that need one are skipped, or use a
        // placeholder.
        let uplink = inspect::uplink(&mut route, config).ok();
        Ok(Self {
            config,
            status,
            nft: nft::Handle::new()?,
            uplink: uplink.map(|uplink| uplink.name),
            blockades: Vec::new(),
            route,
        })
    }

    /// Whether a daemon is configured on this host or has ever run here. Without a configuration
    /// file we get the defaults, which list no electors.
    pub fn expects_daemon(&self) -> bool {
        let config = self.config;
        let is_configured =
            config.membership != MembershipKind::Gossip || !config.electors.is_empty();
        let has_state = match fs::read_dir(&config.state_dir) {
            Ok(mut files) => files.next().is_some(),
            // The directory exists even if this user may not read it.
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        is_configured || has_state || self.status.is_ok()
    }

    /// The daemon's status, or `None` if it cannot be read. The `daemon` check reports the error.
    pub fn daemon_status(&self) -> Option<&Status> {
        self.status.as_ref().ok()
    }

    /// Whether the daemon replaces kube-proxy.
    pub fn implements_services(&self) -> bool {
        match self.daemon_status() {
            Some(status) => status.services.is_some(),
            None => services::are_expected(self.config),
        }
    }

    /// Whether Kubernetes runs the daemon and the pods, in which case remedies use kubectl.
    pub fn has_kubernetes(&self) -> bool {
        self.config.membership == MembershipKind::Kubernetes
    }

    /// See [`local_node::workload`].
    pub fn workload(&self) -> &'static str {
        local_node::workload(self.config)
    }

    /// Whether the daemon leaves this Kubernetes node to another pod network. In that case it sets
    /// up no forwarding, and none is needed.
    pub fn is_on_standby(&mut self) -> bool {
        let has_no_links = [DEVICE, &self.config.bridge]
            .into_iter()
            .all(|name| matches!(self.route.link(name), Ok(None)));
        has_no_links && !PodNetwork::detect(self.config).is_heddle()
    }

    /// Reads a sysctl, given its path under `/proc/sys`. The sysctls that we check are
    /// world-readable, so `None` means that the module is not loaded or the interface doesn't
    /// exist.
    pub fn sysctl(&self, key: &str) -> Option<String> {
        Tree::new(&self.config.sysctl_dir).get(key).ok()
    }
}

/// Waits up to [`REQUEST_TIMEOUT`] for a request. The request runs on its own thread and tokio
/// runtime, because the checks block the command's runtime.
pub fn wait_for<T: Send>(request: impl Future<Output = T> + Send) -> io::Result<T> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        // The timer must be created inside the runtime.
        let response =
            runtime.block_on(async { tokio::time::timeout(REQUEST_TIMEOUT, request).await });
        response.map_err(io::Error::from)
    };
    let joined = thread::scope(|scope| scope.spawn(run).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
