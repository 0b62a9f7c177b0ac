//! Answers the other nodes.
//!
//! Pods and other hosts can reach the port. Their handshakes have a limit of their own, so they displace neither a node that connects
//! through the overlay, nor one that has authenticated itself.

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

use super::messages::{self, Greeting, Request};
use super::{own_answer, own_report, tls};
use crate::core::State;
use crate::core::ports::Binding;
use crate::membership::{Membership, OwnNode};
use crate::system::sockets::listen_tcp;

const MAX_HANDSHAKES: usize = 32;
/// Of sources other than the overlay addresses of peers.
const MAX_HANDSHAKES_PER_SECOND: u32 = 50;
/// Each one holds a copy of the history.
const MAX_RESPONSES: usize = 8;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The port stays closed until a peer with a key is known.
pub(super) async fn run(state: State, number: u16) -> Result<(), Problem> {
    let mut own = state.shared::<OwnNode>().key.subscribe();
    let key = own.wait_for(Option::is_some).await.map(|key| key.clone());
    let Ok(Some(key)) = key else {
        return Ok(());
    };
    let mut membership = state.watch::<Membership>();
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
    let server = Server {
        state,
        acceptor,
        responses: Connections::new(MAX_RESPONSES),
    };
    server.listen(&listener, &membership).await
}

#[derive(Clone)]
struct Server {
    state: State,
    acceptor: TlsAcceptor,
    responses: Connections,
}

impl Server {
    async fn listen(
        self,
        listener: &TcpListener,
        membership: &watch::Receiver<Membership>,
    ) -> Result<(), Problem> {
        let [of_peers, of_others] = [MAX_HANDSHAKES; 2].map(Connections::new);
        let (mut second, mut count) = (Instant::now(), 0);
        loop {
            let Ok((stream, from)) = listener.accept().await else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            if second.elapsed() >= Duration::from_secs(1) {
                (second, count) = (Instant::now(), 0);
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

    async fn authenticate(self, stream: TcpStream, from: IpAddr) {
        let _ = stream.set_nodelay(true);
        let handshake = self.acceptor.accept(stream);
        if let Some(stream) = attempt(HANDSHAKE_TIMEOUT, from, handshake).await {
            let response = respond(stream, self.state);
            self.responses
                .spawn(async move { _ = attempt(RESPONSE_TIMEOUT, from, response).await });
        }
    }
}

fn is_overlay_address(membership: &Membership, address: IpAddr) -> bool {
    let mut cidrs = membership.nodes.iter().flat_map(|node| &node.pod_cidrs);
    cidrs.any(|cidr| cidr.network() == address)
}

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

async fn respond(stream: TlsStream<TcpStream>, state: State) -> io::Result<()> {
    let mut stream = BufStream::new(stream);
    messages::send(
        &mut stream,
        &Greeting {
            time: Timestamp::now(),
        },
    )
    .await?;
    let request: Request = messages::receive(&mut stream).await?;
    if let Some(question) = request.question {
        return messages::send(&mut stream, &own_answer::of(&state, question).await).await;
    }
    match own_report::collect(&state, request).await {
        Some(report) => messages::send_report(&mut stream, report).await,
        None => Ok(()),
    }
}
