//! Makes the sockets and the redirection follow this node's CIDRs.

use std::convert::Infallible;
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base::Protocol;
use futures_util::FutureExt;
use itertools::Itertools;
use node_api::config::Config;
use node_api::{Problem, gateway};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use super::redirect::{self, Docker};
use super::resolved::Registration;
use super::server::Server;
use super::sockets::Listener;
use super::store::SocketStore;
use crate::core::ports::Binding;
use crate::core::{ExitGuard, State, publish};
use crate::membership::source::Membership;
use crate::nft::Monitor;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why containers do not reach the server.
#[derive(Debug, Default, PartialEq)]
pub struct ServerFailure(pub Option<Problem>);

#[derive(Debug)]
pub struct EventLoop {
    pub config: Config,
    pub state: State,
    pub server: Arc<Server>,
    pub registration: Registration,
    pub store: SocketStore,
    pub listeners: Vec<Listener>,
}

impl EventLoop {
    pub async fn run(mut self, mut guard: ExitGuard) -> Infallible {
        tokio::select! {
            biased;
            () = guard.requested() => {}
            never = self.follow_cidrs() => match never {},
        }
        // They stay open for the program that replaces this one in a reload.
        std::mem::forget(self.listeners);
        self.server.finish().await;
        drop(guard);
        pending().await
    }

    async fn follow_cidrs(&mut self) -> Infallible {
        let mut membership = self.state.watch::<Membership>();
        // Those of the previous daemon are valid until the source names others.
        let inherited = self.listeners.iter().map(|listener| listener.address.ip());
        let mut gateways: Vec<IpAddr> = inherited
            .filter(|ip| !ip.is_loopback())
            .sorted()
            .dedup()
            .collect();
        loop {
            let change = async {
                loop {
                    let cidrs = membership.borrow_and_update().own_cidrs.clone();
                    let wanted: Vec<_> = cidrs.into_iter().map(gateway).sorted().collect();
                    if !wanted.is_empty() && wanted != gateways {
                        return wanted;
                    }
                    if membership.changed().await.is_err() {
                        pending::<()>().await;
                    }
                }
            };
            gateways = tokio::select! {
                biased;
                wanted = change => wanted,
                never = self.serve(&gateways), if !gateways.is_empty() => match never {},
            };
        }
    }

    async fn serve(&mut self, gateways: &[IpAddr]) -> Infallible {
        let servers = server_addresses(gateways);
        self.bind(&servers).await;
        // A set of tasks aborts them when it is dropped.
        let _tasks = loop {
            let mut tasks = JoinSet::new();
            let listen = |listener: &Listener| {
                self.server
                    .listen(&listener.socket, listener.protocol, &mut tasks)
            };
            match self.listeners.iter().try_for_each(listen) {
                Ok(()) => break tasks,
                Err(error) => report(&self.state, Some(Problem::new("socket", error))),
            }
            sleep(RETRY_DELAY).await;
        };
        let store = async {
            loop {
                self.store.replace(&self.listeners);
                self.store.lost().await;
            }
        };
        let redirection = async {
            loop {
                let Err(error) =
                    maintain_table(&self.state, &servers, self.config.names_port).await;
                report(&self.state, Some(error.into()));
                sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            never = store => never,
            never = redirection => never,
            never = self.registration.maintain(gateways) => never,
        }
    }

    /// Waits until this process has the sockets for these addresses, and no others.
    async fn bind(&mut self, servers: &[IpAddr]) {
        let number = self.config.names_port;
        let addresses = servers.iter().map(|ip| SocketAddr::new(*ip, number));
        let wanted: Vec<_> = addresses
            .cartesian_product([Protocol::Udp, Protocol::Tcp])
            .collect();
        self.listeners
            .retain(|listener| wanted.contains(&listener.key()));
        for (address, protocol) in wanted {
            if self
                .listeners
                .iter()
                .any(|listener| listener.key() == (address, protocol))
            {
                continue;
            }
            let port = Binding {
                protocol,
                ..Binding::new(
                    node_api::ports::DNS,
                    number,
                    "containers cannot resolve names",
                )
            };
            let ports = self.state.ports();
            let mut bind =
                pin!(ports.bind(port, || async move { Listener::bind(address, protocol) }));
            let listener = match bind.as_mut().now_or_never() {
                Some(listener) => listener,
                None => {
                    // The other process must not receive the queries.
                    report(
                        &self.state,
                        redirect::remove(&self.config.cluster_cidrs)
                            .err()
                            .map(Problem::from),
                    );
                    bind.await
                }
            };
            self.listeners.push(listener);
        }
    }
}

/// The gateways, and the loopback address of a family without one: dockerd sends its queries in the family of the host's name server.
fn server_addresses(gateways: &[IpAddr]) -> Vec<IpAddr> {
    let loopback = [
        IpAddr::from(Ipv4Addr::LOCALHOST),
        Ipv6Addr::LOCALHOST.into(),
    ]
    .into_iter()
    .filter(|ip| {
        gateways
            .iter()
            .all(|gateway| gateway.is_ipv4() != ip.is_ipv4())
    })
    .filter(|ip| UdpSocket::bind((*ip, 0)).is_ok());
    gateways.iter().copied().chain(loopback).collect()
}

async fn maintain_table(
    state: &State,
    servers: &[IpAddr],
    port: u16,
) -> netlink::Result<Infallible> {
    let drift = Arc::new(Notify::new());
    let notify = Arc::clone(&drift);
    let mut table = state
        .shared::<Monitor>()
        .manage(redirect::TABLE, move || notify.notify_one())?;
    loop {
        let docker = Docker::detect();
        let problem = redirect::install(&mut table, servers, port, docker)
            .err()
            .map(Problem::from);
        let has_failed = problem.is_some();
        report(state, problem);
        tokio::select! {
            () = drift.notified() => {}
            () = sleep(RETRY_DELAY), if has_failed => {}
            () = wait_for_docker(), if docker == Docker::Absent => {}
        }
    }
}

/// Docker creates a link at its start, and for each container.
async fn wait_for_docker() {
    let mut links = crate::system::link_events::LinkEvents::subscribe();
    while Docker::detect() == Docker::Absent {
        links.wait(Duration::from_secs(10)).await;
    }
}

fn report(state: &State, problem: Option<Problem>) {
    let output = state.output::<ServerFailure>();
    if let Some(problem) = &problem
        && output.borrow().0.as_ref() != Some(problem)
    {
        warn!(%problem, "containers cannot resolve names");
    }
    publish(&output, ServerFailure(problem));
}
