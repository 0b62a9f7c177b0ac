//! Keeps the sockets and the redirection in sync with this node's CIDRs.
//!
//! For each set of gateway addresses, the loop binds the sockets and starts serving them. Until the
//! addresses change, it then maintains three things: the stored sockets, the redirection table and
//! the registration with systemd-resolved.

#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::{pending, ready};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base::{IpFamily, Protocol};
use futures_util::FutureExt;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::{Problem, gateway};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::error;

use super::host::Host;
use super::redirect::{self, Docker};
use super::sockets::Listener;
use crate::core::ports::Binding;
use crate::core::{ExitGuard, State, publish};
use crate::membership::source::Membership;
use crate::nft::ManagedTable;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why containers cannot reach the server.
#[derive(Debug, Default, PartialEq)]
pub struct ServerFailure(pub Option<Problem>);

#[derive(Debug)]
pub struct EventLoop<H> {
    pub state: State,
    pub host: H,
    /// The setting `names_port`.
    pub port: u16,
    /// All of the server's sockets. Initially, these are inherited from the previous daemon.
    pub listeners: Vec<Listener>,
}

impl<H: Host> EventLoop<H> {
    /// Serves until the daemon wants to exit. `guard` then delays the exit until the received
    /// queries are answered.
    pub async fn run(mut self, mut guard: ExitGuard) -> Infallible {
        tokio::select! {
            biased;
            _ = guard.requested() => {}
            never = self.follow_cidrs() => match never {},
        }
        // Leave the sockets open for the binary that replaces this one in a reload.
        std::mem::forget(self.listeners);
        self.host.finish_queries().await;
        drop(guard);
        pending().await
    }

    /// Serves the gateway addresses, and starts over whenever they change.
    async fn follow_cidrs(&mut self) -> Infallible {
        let mut membership = self.state.watch::<Membership>();
        // Keep using the previous daemon's gateways until membership reports different ones.
        let mut gateways: Vec<IpAddr> = self
            .listeners
            .iter()
            .map(|listener| listener.address.ip())
            .filter(|address| !address.is_loopback())
            .sorted()
            .dedup()
            .collect();
        loop {
            gateways = tokio::select! {
                biased;
                others = wait_for_other_gateways(&mut membership, &gateways) => others,
                never = self.serve(&gateways), if !gateways.is_empty() => match never {},
            };
        }
    }

    /// Answers the queries to these gateway addresses until the future is dropped.
    async fn serve(&mut self, gateways: &[IpAddr]) -> Infallible {
        let servers = self.server_addresses(gateways);
        self.bind_sockets(&servers).await;
        // The set aborts its tasks when it is dropped.
        let _tasks = self.start_tasks().await;
        tokio::select! {
            never = self.host.keep_stored(&self.listeners) => never,
            never = self.maintain_table(&servers) => never,
            never = self.host.keep_registered(gateways) => never,
        }
    }

    /// Returns the gateways, plus the loopback address of any family that has no gateway. dockerd
    /// sends its queries in the family of the host's name server, which may be either.
    fn server_addresses(&self, gateways: &[IpAddr]) -> Vec<IpAddr> {
        let mut servers = gateways.to_vec();
        for loopback in [
            IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(Ipv6Addr::LOCALHOST),
        ] {
            let family = IpFamily::of(loopback);
            let has_gateway = gateways
                .iter()
                .any(|gateway| IpFamily::of(*gateway) == family);
            if !has_gateway && self.host.has_loopback(loopback) {
                servers.push(loopback);
            }
        }
        servers
    }

    /// Waits until this process has a UDP and a TCP socket for each of these addresses, and no
    /// other sockets.
    async fn bind_sockets(&mut self, servers: &[IpAddr]) {
        let wanted: Vec<(SocketAddr, Protocol)> = servers
            .iter()
            .map(|server| SocketAddr::new(*server, self.port))
            .cartesian_product([Protocol::Udp, Protocol::Tcp])
            .collect();
        self.listeners
            .retain(|listener| wanted.contains(&listener.key()));
        for (address, protocol) in wanted {
            let is_bound = self
                .listeners
                .iter()
                .any(|listener| listener.key() == (address, protocol));
            if !is_bound {
                let listener = self.bind_socket(address, protocol).await;
                self.listeners.push(listener);
            }
        }
    }

    /// Opens one socket. If another process holds the port, removes the redirection and waits.
    async fn bind_socket(&self, address: SocketAddr, protocol: Protocol) -> Listener {
        let effect = "containers cannot resolve names";
        let binding = Binding {
            protocol,
            ..Binding::new(node_api::ports::DNS, address.port(), effect)
        };
        let ports = self.state.ports();
        let attempt = || ready(self.host.bind(address, protocol));
        let mut attempts = pin!(ports.bind(binding, attempt));
        let first_attempt = attempts.as_mut().now_or_never();
        if let Some(listener) = first_attempt {
            return listener;
        }
        // The other process must not receive the queries. `ports` reports the conflict.
        let removed = self.host.remove_table();
        self.report(removed.map_err(Problem::from));
        attempts.await
    }

    /// Starts a task for each socket. After a failure, aborts them all and tries again.
    async fn start_tasks(&self) -> JoinSet<()> {
        loop {
            let mut tasks = JoinSet::new();
            let started = self
                .listeners
                .iter()
                .try_for_each(|listener| self.host.serve(listener, &mut tasks));
            match started {
                Ok(()) => return tasks,
                Err(error) => self.report(Err(Problem::new("socket", error))),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Maintains the redirection table, rewriting it after drift, after a failure, and when Docker
    /// starts.
    async fn maintain_table(&self, servers: &[IpAddr]) -> Infallible {
        let drift = Arc::new(Notify::new());
        let mut table = self.open_table(&drift).await;
        loop {
            let docker = self.host.detect_docker();
            let written = self.write_table(&mut table, servers, docker);
            let has_failed = written.is_err();
            self.report(written.map_err(Problem::from));
            tokio::select! {
                () = drift.notified() => {}
                () = sleep(RETRY_DELAY), if has_failed => {}
                () = self.host.wait_for_docker(), if docker == Docker::Absent => {}
            }
        }
    }

    /// Opens the table, retrying until it succeeds. `drift` is notified when another program
    /// changes the table.
    async fn open_table(&self, drift: &Arc<Notify>) -> H::Table {
        loop {
            let drift = Arc::clone(drift);
            match self.host.manage_table(move || drift.notify_one()) {
                Ok(table) => return table,
                Err(error) => self.report(Err(error.into())),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Writes the table unless the kernel's copy already matches, then ends the connections that
    /// would bypass the new table.
    fn write_table(
        &self,
        table: &mut H::Table,
        servers: &[IpAddr],
        docker: Docker,
    ) -> netlink::Result<()> {
        let is_replaced = table.verify_or_replace(|transaction| {
            redirect::fill(transaction, servers, self.port, docker);
        })?;
        if is_replaced {
            // Port 53 of a loopback address is not redirected, so its connections stay.
            let gateways: Vec<IpNetwork> = servers
                .iter()
                .filter(|server| !server.is_loopback())
                .map(|gateway| IpNetwork::from(*gateway))
                .collect();
            self.host.delete_stale_connections(&gateways, self.port);
        }
        Ok(())
    }

    /// Publishes the result of the last step as the [`ServerFailure`], and logs the problem if it
    /// is new.
    fn report(&self, result: Result<(), Problem>) {
        let output = self.state.output::<ServerFailure>();
        if let Err(problem) = &result
            && output.borrow().0.as_ref() != Some(problem)
        {
            error!(%problem, "containers cannot resolve names");
        }
        publish(&output, ServerFailure(result.err()));
    }
}

/// Waits until this node has CIDRs whose gateway addresses differ from `current`, and returns these
/// addresses, sorted.
async fn wait_for_other_gateways(
    membership: &mut watch::Receiver<Membership>,
    current: &[IpAddr],
) -> Vec<IpAddr> {
    let gateways_of = |membership: &Membership| -> Vec<IpAddr> {
        let cidrs = membership.own_cidrs.iter().copied();
        cidrs.map(gateway).sorted().collect()
    };
    let has_other_gateways = |membership: &Membership| {
        !membership.own_cidrs.is_empty() && gateways_of(membership) != current
    };
    if let Ok(membership) = membership.wait_for(has_other_gateways).await {
        return gateways_of(&membership);
    }
    // The channel closes only when the daemon exits.
    pending().await
}
