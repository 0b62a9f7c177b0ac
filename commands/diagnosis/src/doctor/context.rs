//! What checks read from: the configuration, the daemon's status, and the kernel.

use std::time::Duration;
use std::{fs, io, thread};

use netlink::sysctl::Tree;
use netlink::{Handle, nft};
use node_api::config::{Config, MembershipKind};
use node_api::status::Status;
use overlay_daemon::inspect;

use crate::firewall::Blockade;
use crate::{client, services};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Context<'a> {
    pub config: &'a Config,
    /// The status of the daemon, or why it cannot be read.
    pub status: Result<Status, client::Error>,
    /// Links, addresses, routes and neighbours.
    pub route: Handle,
    /// The nftables ruleset.
    pub nft: nft::Handle,
    /// The interface that connects this node to the underlay.
    pub uplink: Option<String>,
    /// The chains of this host that refuse packets of the cluster. The check `forwarding` finds them for the later ones.
    pub blockades: Vec<Blockade>,
}

impl<'a> Context<'a> {
    pub fn new(config: &'a Config, status: Result<Status, client::Error>) -> netlink::Result<Self> {
        let mut route = Handle::new()?;
        let local = inspect::uplink(&mut route, config);
        Ok(Self {
            config,
            status,
            nft: nft::Handle::new()?,
            uplink: local.ok().map(|local| local.name),
            blockades: Vec::new(),
            route,
        })
    }

    /// Whether a daemon is configured on this host, or has ever run. The defaults, which stand in for a missing file, name no electors.
    pub fn expects_daemon(&self) -> bool {
        let config = self.config;
        let is_configured =
            config.membership != MembershipKind::Gossip || !config.electors.is_empty();
        let has_state = match fs::read_dir(&config.state_dir) {
            Ok(mut files) => files.next().is_some(),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        is_configured || has_state || self.status.is_ok()
    }

    /// Whether the daemon replaces kube-proxy.
    pub fn implements_services(&self) -> bool {
        match &self.status {
            Ok(status) => status.services.is_some(),
            Err(_) => services::are_expected(self.config),
        }
    }

    /// Whether Kubernetes runs the daemon and the pods, so that remedies use kubectl.
    pub fn has_kubernetes(&self) -> bool {
        self.config.membership == MembershipKind::Kubernetes
    }

    /// The value of a sysctl, by its path below `/proc/sys`.
    pub fn sysctl(&self, key: &str) -> Option<String> {
        Tree::new(&self.config.sysctl_dir).get(key).ok()
    }
}

/// Waits for a request. It needs a thread of its own, because the checks block the runtime of the command.
pub fn wait_for<T: Send>(request: impl Future<Output = T> + Send) -> io::Result<T> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        Ok(runtime.block_on(async { tokio::time::timeout(REQUEST_TIMEOUT, request).await })?)
    };
    thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
