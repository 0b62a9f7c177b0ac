//! Answers flow requests from other nodes.
//!
//! Pods and other hosts can reach the port too. Their handshakes have a separate limit, so they
//! cannot crowd out a node that connects through the overlay or has already authenticated.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use async_util::http_connections::Connections;
use jiff::Timestamp;
use node_api::Problem;
use tokio::io::BufStream;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::debug;

use super::messages::{self, Greeting, PeerRequest};
use super::{own_answer, own_report, tls};
use crate::core::State;
use crate::core::ports::Binding;
use crate::membership::{Membership, OwnNode};
use crate::system::sockets::listen_tcp;

const MAX_HANDSHAKES: usize = 32;
/// The rate limit for sources other than peers' overlay addresses.
const MAX_HANDSHAKES_PER_SECOND: u32 = 50;
/// Each response holds a copy of the history.
const MAX_RESPONSES: usize = 8;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Serves the flows on TCP port `number`. The port stays closed until a peer with a key is known.
pub(super) async fn run(state: State, number: u16) -> Result<(), Problem> {
    let mut own = state.shared::<OwnNode>().key.subscribe();
    let key = own.wait_for(Option::is_some).await.map(|key| key.clone());
    // The channels close only when the daemon exits.
    let Ok(Some(key)) = key else {
        return Ok(());
    };
    let mut membership = state.watch::<Membership>();
    // `state` holds the sender, so this channel cannot close.
    let _ = membership
        .wait_for(|membership| !membership.keys.is_empty())
        .await;
    let acceptor =
        tls::acceptor(&key, membership.clone()).map_err(|error| Problem::new("TLS", error))?;
    let port = Binding::new(
        node_api::ports::FLOWS,
        number,
        "`heddle cluster flows` on other nodes lacks the flows of this one",
    );
    let listener = state.ports().bind(port, || listen_tcp(number)).await;
    let server = FlowServer {
        state,
        acceptor,
        responses: Connections::new(MAX_RESPONSES),
    };
    server.listen(&listener, &membership).await
}

#[derive(Clone)]
struct FlowServer {
    state: State,
    acceptor: TlsAcceptor,
    responses: Connections,
}

impl FlowServer {
    /// Accepts connections forever, closing any that exceed the rate limit.
    async fn listen(
        self,
        listener: &TcpListener,
        membership: &watch::Receiver<Membership>,
    ) -> Result<(), Problem> {
        let of_peers = Connections::new(MAX_HANDSHAKES);
        let of_others = Connections::new(MAX_HANDSHAKES);
        // `count` is the number of handshakes from non-peer sources in the one-second window that
        // began at `second`.
        let mut second = Instant::now();
        let mut count = 0;
        loop {
            let (stream, from) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    debug!(%error, "cannot accept a request for flows");
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            if second.elapsed() >= Duration::from_secs(1) {
                second = Instant::now();
                count = 0;
            }
            let from = from.ip().to_canonical();
            if is_overlay_address(&membership.borrow(), from) {
                of_peers.spawn(self.clone().authenticate(stream, from));
            } else if count < MAX_HANDSHAKES_PER_SECOND {
                count += 1;
                of_others.spawn(self.clone().authenticate(stream, from));
            }
        }
    }

    /// Performs the handshake, then spawns the response in `responses`.
    async fn authenticate(self, stream: TcpStream, from: IpAddr) {
        // A failure here only slows down the exchange.
        let _ = stream.set_nodelay(true);
        let handshake = self.acceptor.accept(stream);
        if let Some(stream) = attempt(HANDSHAKE_TIMEOUT, from, handshake).await {
            let response = respond(stream, self.state);
            self.responses.spawn(async move {
                attempt(RESPONSE_TIMEOUT, from, response).await;
            });
        }
    }
}

/// Whether this is a peer's VXLAN address, the first address of its pod CIDR.
fn is_overlay_address(membership: &Membership, address: IpAddr) -> bool {
    let mut cidrs = membership.nodes.iter().flat_map(|node| &node.pod_cidrs);
    cidrs.any(|cidr| cidr.network() == address)
}

/// Runs one step of an exchange with a time limit. On failure, logs the error and returns `None`.
async fn attempt<T>(
    limit: Duration,
    from: IpAddr,
    step: impl Future<Output = io::Result<T>>,
) -> Option<T> {
    let result = timeout(limit, step)
        .await
        .unwrap_or_else(|elapsed| Err(elapsed.into()));
    result
        .inspect_err(|error| debug!(%from, %error, "a request for flows failed"))
        .ok()
}

/// Greets an authenticated node, reads its request, and sends the answer or the report.
async fn respond(stream: TlsStream<TcpStream>, state: State) -> io::Result<()> {
    let mut stream = BufStream::new(stream);
    let greeting = Greeting {
        time: Timestamp::now(),
    };
    messages::send(&mut stream, &greeting).await?;
    let request: PeerRequest = messages::receive(&mut stream).await?;
    if let Some(question) = request.question {
        let answer = own_answer::of(&state, question).await;
        return messages::send(&mut stream, &answer).await;
    }
    let report = own_report::collect(&state, request).await;
    messages::send_report(&mut stream, report).await
}
