//! The event loop's interface to the host: sockets, the nftables table and other processes. Unit
//! tests replace it with a fake.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::Protocol;
use ipnetwork::IpNetwork;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::redirect::{self, Docker};
use super::resolved::ResolvedRegistration;
use super::server::Server;
use super::sockets::Listener;
use super::store::SocketStore;
use crate::nft::{KernelTable, ManagedTable, Monitor};
use crate::system::link_events::LinkEvents;

/// dockerd and the driver each create this directory when they start.
const DOCKER_DIRECTORY: &str = "/run/docker";
/// The maximum interval between checks for [`DOCKER_DIRECTORY`].
const DOCKER_POLL_INTERVAL: Duration = Duration::from_secs(10);

pub trait Host {
    type Table: ManagedTable;

    /// Whether the host has this loopback address. `::1` is missing if IPv6 is switched off.
    fn has_loopback(&self, address: IpAddr) -> bool;

    fn bind(&self, address: SocketAddr, protocol: Protocol) -> io::Result<Listener>;

    /// Spawns a task in `tasks` that answers the socket's queries.
    fn serve(&self, listener: &Listener, tasks: &mut JoinSet<()>) -> io::Result<()>;

    /// Waits until all received queries have a response.
    fn finish_queries(&self) -> impl Future<Output = ()> + Send;

    /// Keeps these sockets, and no others, open for the next daemon.
    fn keep_stored(&self, listeners: &[Listener]) -> impl Future<Output = Infallible> + Send;

    /// Keeps the server registered with systemd-resolved.
    fn keep_registered(&self, gateways: &[IpAddr]) -> impl Future<Output = Infallible> + Send;

    /// Opens the redirection table. `on_drift` is called when another program changes it.
    fn manage_table(&self, on_drift: impl Fn() + Send + 'static) -> netlink::Result<Self::Table>;

    /// Deletes the redirection table, if it exists.
    fn remove_table(&self) -> netlink::Result<()>;

    /// See [`redirect::delete_stale_connections`].
    fn delete_stale_connections(&self, servers: &[IpNetwork], port: u16);

    fn detect_docker(&self) -> Docker;

    fn wait_for_docker(&self) -> impl Future<Output = ()> + Send;
}

#[derive(Debug)]
pub struct LinuxHost {
    pub cluster_cidrs: Vec<IpNetwork>,
    pub monitor: Monitor,
    pub server: Arc<Server>,
    pub registration: ResolvedRegistration,
    /// Locked for as long as [`Host::keep_stored`] runs.
    pub store: Mutex<SocketStore>,
}

impl Host for LinuxHost {
    type Table = KernelTable;

    fn has_loopback(&self, address: IpAddr) -> bool {
        // Whatever the error is, the server could not bind to this address either.
        UdpSocket::bind((address, 0)).is_ok()
    }

    fn bind(&self, address: SocketAddr, protocol: Protocol) -> io::Result<Listener> {
        Listener::bind(address, protocol)
    }

    fn serve(&self, listener: &Listener, tasks: &mut JoinSet<()>) -> io::Result<()> {
        self.server
            .listen(&listener.socket, listener.protocol, tasks)
    }

    async fn finish_queries(&self) {
        self.server.finish().await;
    }

    async fn keep_stored(&self, listeners: &[Listener]) -> Infallible {
        let mut store = self.store.lock().await;
        loop {
            store.replace(listeners);
            store.wait_until_lost().await;
        }
    }

    async fn keep_registered(&self, gateways: &[IpAddr]) -> Infallible {
        self.registration.maintain(gateways).await
    }

    fn manage_table(&self, on_drift: impl Fn() + Send + 'static) -> netlink::Result<KernelTable> {
        self.monitor.manage(redirect::TABLE, on_drift)
    }

    fn remove_table(&self) -> netlink::Result<()> {
        redirect::remove(&self.cluster_cidrs)?;
        Ok(())
    }

    fn delete_stale_connections(&self, servers: &[IpNetwork], port: u16) {
        redirect::delete_stale_connections(servers, port);
    }

    fn detect_docker(&self) -> Docker {
        if Path::new(DOCKER_DIRECTORY).exists() {
            let has_zones = netlink::features::has_conntrack_zones();
            Docker::Present { has_zones }
        } else {
            Docker::Absent
        }
    }

    async fn wait_for_docker(&self) {
        // Docker creates a link at startup and for each container.
        let mut links = LinkEvents::subscribe();
        while self.detect_docker() == Docker::Absent {
            links.wait(DOCKER_POLL_INTERVAL).await;
        }
    }
}
