//! The event loop with a fake host and a paused clock. No socket is bound.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base::Protocol;
use ipnetwork::IpNetwork;
use netlink::nft::{Fingerprint, Key};
use node_api::config::Config;
use parking_lot::{Mutex, MutexGuard};
use socket2::{Domain, Socket, Type};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{EventLoop, ServerFailure};
use crate::core::{Context, Exit};
use crate::dns::host::Host;
use crate::dns::redirect::{self, Docker};
use crate::dns::sockets::Listener;
use crate::membership::Membership;
use crate::nft::ManagedTable;
use crate::nft::fake::{FakeTable, Write};

const PORT: u16 = 7954;
/// How long the fake takes to answer the last queries.
const FINISH_TIME: Duration = Duration::from_millis(500);

#[derive(Clone)]
struct FakeHost {
    table: FakeTable,
    /// Each running task of a socket holds a clone.
    task_token: Arc<()>,
    docker_started: Arc<Notify>,
    rest: Arc<Mutex<HostState>>,
}

#[derive(Default)]
struct HostState {
    /// Each socket that was opened, as `describe` writes it.
    bound: Vec<String>,
    stored: Vec<String>,
    registered: Vec<IpAddr>,
    /// The arguments of each deletion of stale connections.
    deletions: Vec<(Vec<IpNetwork>, u16)>,
    on_drift: Option<Box<dyn Fn() + Send>>,
    has_docker: bool,
    has_ipv6: bool,
    cannot_bind: bool,
    cannot_serve: bool,
    cannot_open_table: bool,
}

impl FakeHost {
    fn lock(&self) -> MutexGuard<'_, HostState> {
        self.rest.lock()
    }
}

impl Host for FakeHost {
    type Table = FakeTable;

    fn has_loopback(&self, address: IpAddr) -> bool {
        address.is_ipv4() || self.lock().has_ipv6
    }

    fn bind(&self, address: SocketAddr, protocol: Protocol) -> io::Result<Listener> {
        if self.lock().cannot_bind {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let listener = listener(address, protocol);
        self.lock().bound.push(describe(&listener));
        Ok(listener)
    }

    fn serve(&self, _: &Listener, tasks: &mut JoinSet<()>) -> io::Result<()> {
        if self.lock().cannot_serve {
            return Err(io::Error::other("no descriptors"));
        }
        let token = Arc::clone(&self.task_token);
        tasks.spawn(async move {
            pending::<()>().await;
            drop(token);
        });
        Ok(())
    }

    async fn finish_queries(&self) {
        sleep(FINISH_TIME).await;
    }

    async fn keep_stored(&self, listeners: &[Listener]) -> Infallible {
        self.lock().stored = listeners.iter().map(describe).collect();
        pending().await
    }

    async fn keep_registered(&self, gateways: &[IpAddr]) -> Infallible {
        self.lock().registered = gateways.to_vec();
        pending().await
    }

    fn manage_table(&self, on_drift: impl Fn() + Send + 'static) -> netlink::Result<FakeTable> {
        if self.lock().cannot_open_table {
            return Err(netlink::Error::Io {
                doing: "open the fake table".into(),
                source: io::Error::other("no descriptors"),
            });
        }
        self.lock().on_drift = Some(Box::new(on_drift));
        Ok(self.table.clone())
    }

    fn remove_table(&self) -> netlink::Result<()> {
        self.table.clone().delete()?;
        Ok(())
    }

    fn delete_stale_connections(&self, servers: &[IpNetwork], port: u16) {
        self.lock().deletions.push((servers.to_vec(), port));
    }

    fn detect_docker(&self) -> Docker {
        if self.lock().has_docker {
            Docker::Present { has_zones: true }
        } else {
            Docker::Absent
        }
    }

    async fn wait_for_docker(&self) {
        self.docker_started.notified().await;
    }
}

/// The surroundings of the loop.
struct TestNode {
    context: Context,
    host: FakeHost,
}

impl TestNode {
    /// A host without IPv6 and Docker, whose loop has not started.
    fn new() -> Self {
        Self {
            context: Context::new(Config::default(), &[]),
            host: FakeHost {
                table: FakeTable::new(redirect::TABLE),
                task_token: Arc::default(),
                docker_started: Arc::default(),
                rest: Arc::default(),
            },
        }
    }

    /// Starts the loop, and gives the node the CIDR 10.32.1.0/24.
    async fn start(&self) {
        self.start_with(Vec::new()).await;
        self.set_cidrs(&["10.32.1.0/24"]).await;
    }

    /// Starts the loop with the sockets of a previous daemon.
    async fn start_with(&self, listeners: Vec<Listener>) {
        let state = &self.context.state;
        let event_loop = EventLoop {
            state: state.clone(),
            host: self.host.clone(),
            port: PORT,
            listeners,
        };
        tokio::spawn(event_loop.run(state.exit_guard()));
        settle().await;
    }

    async fn set_cidrs(&self, cidrs: &[&str]) {
        let membership = self.context.state.output::<Membership>();
        membership.send_modify(|membership| {
            membership.own_cidrs = cidrs.iter().map(|cidr| cidr.parse().unwrap()).collect();
        });
        settle().await;
    }

    /// The number of sockets that are being served.
    fn tasks(&self) -> usize {
        // The test and the loop hold the other two.
        Arc::strong_count(&self.host.task_token) - 2
    }

    fn failure(&self) -> Option<String> {
        let output = self.context.state.watch::<ServerFailure>();
        output.borrow().0.as_ref().map(ToString::to_string)
    }

    fn redirects(&self, address: &str) -> bool {
        let address = ip(address);
        let map = if address.is_ipv4() {
            "servers-v4"
        } else {
            "servers-v6"
        };
        [Protocol::Udp, Protocol::Tcp].into_iter().all(|protocol| {
            let key = Key::service_at(address, protocol.number(), 53);
            self.host.table.has_element(map, &key)
        })
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// A listener whose socket is not bound.
fn listener(address: SocketAddr, protocol: Protocol) -> Listener {
    Listener {
        socket: Socket::new(Domain::UNIX, Type::DGRAM, None).unwrap(),
        address,
        protocol,
    }
}

fn describe(listener: &Listener) -> String {
    format!("{:?} {}", listener.protocol, listener.address)
}

/// The descriptions of both sockets for each of these addresses.
fn sockets(addresses: &[&str]) -> Vec<String> {
    let mut sockets = Vec::new();
    for address in addresses {
        let address = SocketAddr::new(ip(address), PORT);
        sockets.push(format!("Udp {address}"));
        sockets.push(format!("Tcp {address}"));
    }
    sockets
}

/// The content of the table for these addresses of the server.
fn table_for(servers: &[&str], docker: Docker) -> Option<Fingerprint> {
    let servers: Vec<IpAddr> = servers.iter().copied().map(ip).collect();
    let mut table = FakeTable::new(redirect::TABLE);
    let written = table.replace(|transaction| redirect::fill(transaction, &servers, PORT, docker));
    written.unwrap();
    table.content()
}

async fn wait(milliseconds: u64) {
    sleep(Duration::from_millis(milliseconds)).await;
}

/// Lets the loop run until it waits. The paused clock advances only then.
async fn settle() {
    wait(1).await;
}

#[tokio::test(start_paused = true)]
async fn the_server_starts_when_the_node_has_a_cidr() {
    let node = TestNode::new();
    node.host.lock().has_ipv6 = true;
    node.start_with(Vec::new()).await;
    assert!(node.host.lock().bound.is_empty());
    assert!(node.host.table.writes().is_empty());

    node.set_cidrs(&["10.32.1.0/24"]).await;
    assert_eq!(node.tasks(), 4);
    assert_eq!(node.failure(), None);
    assert_eq!(
        node.host.table.content(),
        table_for(&["10.32.1.1", "::1"], Docker::Absent)
    );
    assert!(node.redirects("10.32.1.1") && node.redirects("169.254.53.32"));
    assert!(!node.redirects("::1"));
    let host = node.host.lock();
    assert_eq!(host.bound, sockets(&["10.32.1.1", "::1"]));
    assert_eq!(host.stored, host.bound);
    assert_eq!(host.registered, [ip("10.32.1.1")]);
    assert_eq!(host.deletions, [(vec![ip("10.32.1.1").into()], PORT)]);
}

#[tokio::test(start_paused = true)]
async fn a_loopback_address_serves_only_a_family_without_a_gateway() {
    let node = TestNode::new();
    node.start().await;
    assert_eq!(
        node.host.lock().stored,
        sockets(&["10.32.1.1"]),
        "the host has no IPv6"
    );

    node.host.lock().has_ipv6 = true;
    node.set_cidrs(&["fd32::/64", "10.32.1.0/24"]).await;
    assert_eq!(node.host.lock().stored, sockets(&["10.32.1.1", "fd32::1"]));
    assert!(node.redirects("fd32::1"));

    node.set_cidrs(&["fd32::/64"]).await;
    assert_eq!(node.host.lock().stored, sockets(&["fd32::1", "127.0.0.1"]));
    // No socket was opened twice.
    assert_eq!(
        node.host.lock().bound,
        sockets(&["10.32.1.1", "fd32::1", "127.0.0.1"])
    );
}

#[tokio::test(start_paused = true)]
async fn sockets_redirection_and_registration_follow_a_subnet_change() {
    let node = TestNode::new();
    node.start().await;
    node.set_cidrs(&["10.32.2.0/24"]).await;
    assert_eq!(node.tasks(), 2);
    assert!(node.redirects("10.32.2.1") && !node.redirects("10.32.1.1"));
    let host = node.host.lock();
    assert_eq!(host.stored, sockets(&["10.32.2.1"]));
    assert_eq!(host.registered, [ip("10.32.2.1")]);
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_or_missing_subnet_does_not_restart_the_server() {
    let node = TestNode::new();
    node.start().await;
    node.host.lock().stored.clear();
    node.set_cidrs(&["10.32.1.0/24"]).await;
    node.set_cidrs(&[]).await;
    assert_eq!(node.tasks(), 2);
    assert!(node.host.lock().stored.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_sockets_and_the_table_of_the_previous_daemon_are_used_at_once() {
    let node = TestNode::new();
    node.host.lock().has_ipv6 = true;
    let servers = [ip("10.32.1.1"), ip("::1")];
    let mut table = node.host.table.clone();
    let written =
        table.replace(|transaction| redirect::fill(transaction, &servers, PORT, Docker::Absent));
    written.unwrap();
    table.writes();
    let mut inherited = Vec::new();
    for server in servers {
        for protocol in [Protocol::Udp, Protocol::Tcp] {
            inherited.push(listener(SocketAddr::new(server, PORT), protocol));
        }
    }
    // The previous daemon may have had another port.
    inherited.push(listener(
        SocketAddr::new(servers[0], PORT + 1),
        Protocol::Udp,
    ));

    node.start_with(inherited).await;
    assert_eq!(node.tasks(), 4);
    assert!(table.writes().is_empty());
    let host = node.host.lock();
    assert!(host.bound.is_empty() && host.deletions.is_empty());
    assert_eq!(host.stored, sockets(&["10.32.1.1", "::1"]));
    assert_eq!(host.registered, [ip("10.32.1.1")]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_redirected_while_the_port_is_unavailable() {
    let node = TestNode::new();
    node.start().await;
    node.host.lock().cannot_bind = true;
    node.set_cidrs(&["10.32.2.0/24"]).await;
    assert_eq!(node.host.table.content(), None);
    assert_eq!(node.tasks(), 0);
    assert_eq!(node.context.state.ports().warnings().len(), 1);

    // The port is tried again every 5 s.
    node.host.lock().cannot_bind = false;
    wait(5001).await;
    assert!(node.redirects("10.32.2.1"));
    assert!(node.context.state.ports().warnings().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_redirection_to_an_unavailable_port_that_cannot_be_removed_is_reported() {
    let node = TestNode::new();
    node.host.lock().cannot_bind = true;
    node.host.table.fail_writes(1);
    node.start().await;
    assert!(node.failure().unwrap().contains("heddle_dns"));
}

#[tokio::test(start_paused = true)]
async fn sockets_that_cannot_be_served_are_tried_again_after_a_second() {
    let node = TestNode::new();
    node.host.lock().cannot_serve = true;
    node.start().await;
    assert_eq!(node.failure().unwrap(), "socket: no descriptors");

    node.host.lock().cannot_serve = false;
    wait(998).await;
    assert_eq!(node.host.table.content(), None);
    wait(2).await;
    assert_eq!(node.tasks(), 2);
    assert_eq!(node.failure(), None);
}

#[tokio::test(start_paused = true)]
async fn a_table_that_cannot_be_opened_is_tried_again_after_a_second() {
    let node = TestNode::new();
    node.host.lock().cannot_open_table = true;
    node.start().await;
    assert!(node.failure().is_some());
    assert_eq!(node.tasks(), 2);

    node.host.lock().cannot_open_table = false;
    wait(998).await;
    assert!(node.host.table.writes().is_empty());
    wait(2).await;
    assert_eq!(node.host.table.writes(), [Write::Replace]);
    assert_eq!(node.failure(), None);
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_is_repeated_every_second_until_it_succeeds() {
    let node = TestNode::new();
    node.host.table.fail_writes(2);
    node.start().await;
    wait(1998).await;
    assert!(node.failure().unwrap().contains("heddle_dns"));
    assert!(node.host.lock().deletions.is_empty());
    wait(2).await;
    assert_eq!(node.host.table.writes(), [Write::Replace]);
    assert_eq!(node.failure(), None);
}

#[tokio::test(start_paused = true)]
async fn drift_is_repaired_when_the_monitor_reports_it() {
    let node = TestNode::new();
    node.start().await;
    node.host.table.writes();
    node.host.table.drift();
    wait(60_000).await;
    assert!(
        node.host.table.writes().is_empty(),
        "the loop does not poll"
    );

    node.host.lock().on_drift.as_ref().unwrap()();
    settle().await;
    assert_eq!(node.host.table.writes(), [Write::Replace]);
    assert_eq!(node.host.lock().deletions.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn docker_rules_are_updated_when_docker_starts() {
    let node = TestNode::new();
    node.start().await;
    let without_docker = node.host.table.content();
    node.host.lock().has_docker = true;
    node.host.docker_started.notify_one();
    settle().await;
    assert_ne!(node.host.table.content(), without_docker);
    assert_eq!(
        node.host.table.content(),
        table_for(&["10.32.1.1"], Docker::Present { has_zones: true })
    );
}

#[tokio::test(start_paused = true)]
async fn the_exit_stops_receiving_and_waits_for_the_last_responses() {
    let node = TestNode::new();
    node.start().await;
    let TestNode { context, host } = node;
    let start = Instant::now();
    context.exit(Exit::Stop).await;
    assert_eq!(start.elapsed(), FINISH_TIME);
    assert_eq!(Arc::strong_count(&host.task_token), 2, "no task is left");
    assert!(
        host.table.content().is_some(),
        "the table outlives the daemon"
    );
}
