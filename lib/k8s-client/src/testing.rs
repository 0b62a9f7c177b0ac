//! An HTTP server on in-memory streams. The test takes each request and answers it.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    missing_debug_implementations
)]

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::http::response::Builder;
use hyper::server::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_access::link::{Dial, Link, Protocol, Stream};
use serde_json::{Value, json};
use tokio::io::{copy_bidirectional, duplex};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::Client;
use crate::transport::Transport;

const BUFFER_SIZE: usize = 64 << 10;

pub struct Server {
    requests: mpsc::UnboundedReceiver<Exchange>,
    acceptor: Acceptor,
}

#[derive(Clone)]
pub(super) struct Acceptor {
    requests: mpsc::UnboundedSender<Exchange>,
    connections: Arc<AtomicUsize>,
    power_failures: watch::Sender<()>,
}

/// A request that waits for its response.
pub struct Exchange {
    pub head: Parts,
    pub body: Bytes,
    /// The number of the connection.
    pub connection: usize,
    response: oneshot::Sender<Response<Body>>,
}

/// The body of a response. Dropping it ends the body.
pub struct OpenBody(mpsc::UnboundedSender<Bytes>);

impl Server {
    pub fn http1() -> (Self, Client) {
        Self::with_client(Protocol::Http1, |_| {})
    }

    pub fn http2() -> (Self, Client) {
        Self::with_client(Protocol::Http2, |_| {})
    }

    pub(super) fn new() -> (Self, Acceptor) {
        let (sender, requests) = mpsc::unbounded_channel();
        let acceptor = Acceptor {
            requests: sender,
            connections: Arc::default(),
            power_failures: watch::Sender::default(),
        };
        let server = Self {
            requests,
            acceptor: acceptor.clone(),
        };
        (server, acceptor)
    }

    pub(super) fn with_client(
        protocol: Protocol,
        configure: impl FnOnce(&mut k8s_access::Config),
    ) -> (Self, Client) {
        let (server, acceptor) = Self::new();
        let mut config = k8s_access::Config::new("https://api.test".parse().unwrap());
        configure(&mut config);
        let credentials = k8s_access::Credentials::load(&config).unwrap();
        let transport = Transport::new(
            &config,
            credentials,
            crate::servers::Target::One(acceptor.dial(protocol)),
        );
        (server, Client::new(transport, "http://api.test/"))
    }

    pub async fn request(&mut self) -> Exchange {
        self.request_within(Duration::from_secs(3600))
            .await
            .expect("no request")
    }

    pub async fn request_within(&mut self, limit: Duration) -> Option<Exchange> {
        timeout(limit, self.requests.recv()).await.ok()?
    }

    /// The next request, which has to be a page of a list.
    pub async fn list(&mut self) -> Exchange {
        let request = self.request().await;
        assert!(request.parameter("limit").is_some(), "{}", request.head.uri);
        request
    }

    /// The next request, which has to be a watch from `version`.
    pub async fn watch(&mut self, version: u64) -> Exchange {
        let request = self.request().await;
        let expected = Some(version.to_string());
        assert_eq!(
            request.parameter("resourceVersion"),
            expected,
            "{}",
            request.head.uri
        );
        request
    }

    /// Makes the open connections go silent without closing them.
    pub fn lose_power(&self) {
        self.acceptor.power_failures.send_replace(());
    }
}

impl Acceptor {
    /// The function by which a client connects to this server: each call opens an in-memory stream
    /// that speaks `protocol`.
    pub fn dial(self, protocol: Protocol) -> Dial {
        Box::new(move || {
            let (near, far) = duplex(BUFFER_SIZE);
            self.serve(far, &protocol);
            Box::pin(std::future::ready(Ok(Link::new(
                Box::new(near),
                protocol.clone(),
            ))))
        })
    }

    /// Serves one connection: passes each request to the test, and sends its response. The bytes
    /// pass a relay task, which `lose_power` freezes without closing either stream.
    pub fn serve(&self, mut stream: impl Stream + 'static, protocol: &Protocol) {
        let connection = self.connections.fetch_add(1, Ordering::Relaxed);
        let (mut near, far) = duplex(BUFFER_SIZE);
        let mut power_failures = self.power_failures.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                Ok(()) = power_failures.changed() => std::future::pending().await,
                _ = copy_bidirectional(&mut stream, &mut near) => {}
            }
        });
        let requests = self.requests.clone();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let requests = requests.clone();
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.unwrap().to_bytes();
                let (response, answered) = oneshot::channel();
                // The send fails if the test has dropped the server. That drops `response`, which
                // fails the request.
                drop(requests.send(Exchange {
                    head,
                    body,
                    connection,
                    response,
                }));
                answered.await
            }
        });
        let io = TokioIo::new(far);
        if *protocol == Protocol::Http2 {
            tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(io, service));
        } else {
            tokio::spawn(http1::Builder::new().serve_connection(io, service));
        }
    }
}

impl Exchange {
    pub fn parameter(&self, name: &str) -> Option<String> {
        let query = self.head.uri.query().unwrap_or_default();
        let mut parameters: HashMap<_, _> = form_urlencoded::parse(query.as_bytes())
            .into_owned()
            .collect();
        parameters.remove(name)
    }

    pub fn respond(self, head: Builder, body: impl Into<Body>) {
        // The send fails if the client has abandoned the request, which some tests do on purpose.
        drop(self.response.send(head.body(body.into()).unwrap()));
    }

    pub fn json(self, body: &Value) {
        self.respond(Response::builder(), body.to_string());
    }

    /// Answers with the last page of a list.
    pub fn items(self, version: u64, items: &[Value]) {
        self.page(version, items, "");
    }

    /// Answers with a page of a list. `next` is the `continue` token, which is empty on the last
    /// page.
    pub fn page(self, version: u64, items: &[Value], next: &str) {
        let metadata = json!({"resourceVersion": version.to_string(), "continue": next});
        self.json(&json!({"metadata": metadata, "items": items}));
    }

    /// Answers with the first of `count` objects.
    pub fn first_of(self, version: u64, item: &Value, count: usize) {
        let metadata = json!({"resourceVersion": version.to_string(), "continue": "next", "remainingItemCount": count - 1});
        self.json(&json!({"metadata": metadata, "items": [item]}));
    }

    pub fn refuse(self, code: u16) {
        let status = json!({"kind": "Status", "code": code, "message": "refused"});
        self.respond(Response::builder().status(code), status.to_string());
    }

    /// Sends only the headers.
    pub fn open(self) -> OpenBody {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let chunks = futures_util::stream::poll_fn(move |context| {
            receiver
                .poll_recv(context)
                .map(|chunk| chunk.map(Ok::<_, Infallible>))
        });
        self.respond(Response::builder(), Body::from_stream(chunks));
        OpenBody(sender)
    }
}

impl OpenBody {
    pub fn send(&self, chunk: impl Into<Bytes>) {
        // The send fails if the client has dropped the body, which some tests do on purpose.
        drop(self.0.send(chunk.into()));
    }

    pub fn event(&self, kind: &str, object: &Value) {
        self.send(format!("{}\n", json!({"type": kind, "object": object})));
    }
}
