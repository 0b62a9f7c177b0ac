//! The WebSocket protocol of the `exec` subresource. The first byte of each message identifies a
//! stream: see the `remotecommand` package in `k8s.io/apimachinery`.

use std::future::pending;
use std::time::Duration;

use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use hyper::body::Bytes;
use hyper::upgrade::Upgraded;
use hyper::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Message, Role};

use super::api::Api;
use super::error::Error;

/// Version 5 adds the message that closes a stream.
const VERSION_5: &str = "v5.channel.k8s.io";
const VERSION_4: &str = "v4.channel.k8s.io";
/// The first byte of a message.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const CLOSE: u8 = 255;
const BUFFER_SIZE: usize = 64 << 10;
/// Pings keep proxies from closing an idle connection.
const PING_INTERVAL: Duration = Duration::from_secs(60);

type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// The WebSocket half that sends to the command.
#[derive(Debug)]
pub(super) struct Outgoing {
    sink: SplitSink<Socket, Message>,
    can_close_streams: bool,
}

/// The WebSocket half that receives from the command.
#[derive(Debug)]
pub(super) struct Incoming(SplitStream<Socket>);

/// A chunk of the command's output.
pub(super) enum OutputChunk {
    Stdout(Bytes),
    Stderr(Bytes),
    /// The last part: a Status in JSON.
    Status(Bytes),
}

/// Opens a WebSocket to `target`, a path with a query string.
pub(super) async fn open(api: &Api, target: &str) -> Result<(Outgoing, Incoming), Error> {
    let key = generate_key();
    let request = Request::get(target)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, &key)
        .header(
            header::SEC_WEBSOCKET_PROTOCOL,
            format!("{VERSION_5}, {VERSION_4}"),
        );
    let response = api.upgrade(request).await?;
    let has_header = |name: header::HeaderName, value: &str| {
        response
            .headers()
            .get(name)
            .is_some_and(|found| found == value)
    };
    let can_close_streams = has_header(header::SEC_WEBSOCKET_PROTOCOL, VERSION_5);
    let is_accepted = response.status() == StatusCode::SWITCHING_PROTOCOLS
        && has_header(
            header::SEC_WEBSOCKET_ACCEPT,
            &derive_accept_key(key.as_bytes()),
        )
        && (can_close_streams || has_header(header::SEC_WEBSOCKET_PROTOCOL, VERSION_4));
    if !is_accepted {
        return Err(Error::Request(format!(
            "the response ({}) opens no WebSocket: a proxy may not support them",
            response.status()
        )));
    }
    let stream = hyper::upgrade::on(response)
        .await
        .map_err(Error::of_transport)?;
    let socket = WebSocketStream::from_raw_socket(TokioIo::new(stream), Role::Client, None).await;
    let (sink, stream) = socket.split();
    let outgoing = Outgoing {
        sink,
        can_close_streams,
    };
    Ok((outgoing, Incoming(stream)))
}

impl Outgoing {
    /// Sends the input followed by EOF, and pings while there is nothing to send. If `stdin` is
    /// `None`, the command's input stays open.
    ///
    /// Returns only if the input cannot be read.
    pub async fn feed(mut self, stdin: Option<&mut (dyn AsyncRead + Send + Unpin)>) -> Error {
        if let Some(stdin) = stdin
            && let Err(error) = self.copy(stdin).await
        {
            return error;
        }
        loop {
            tokio::time::sleep(PING_INTERVAL).await;
            self.send(Message::Ping(Bytes::new())).await;
        }
    }

    /// Sends all of `stdin`, followed by EOF. Pings while waiting for input.
    async fn copy(&mut self, stdin: &mut (dyn AsyncRead + Send + Unpin)) -> Result<(), Error> {
        let mut buffer = vec![0; BUFFER_SIZE];
        loop {
            let read = timeout(PING_INTERVAL, stdin.read(&mut buffer)).await;
            let length = match read {
                Ok(result) => result?,
                Err(_elapsed) => {
                    self.send(Message::Ping(Bytes::new())).await;
                    continue;
                }
            };
            if length == 0 {
                break;
            }
            let message = [&[STDIN], &buffer[..length]].concat();
            self.send(Message::binary(message)).await;
        }
        if self.can_close_streams {
            self.send(Message::binary(vec![CLOSE, STDIN])).await;
        } else {
            // Version 4 can only signal EOF by closing the connection.
            self.send(Message::Close(None)).await;
        }
        Ok(())
    }

    /// Sends a message. If that fails, this never returns and leaves the reporting to [`Incoming`]:
    /// the command may have exited normally, and only the receiving half can distinguish that from
    /// a lost connection.
    async fn send(&mut self, message: Message) {
        let result = self.sink.send(message).await;
        if result.is_err() {
            pending().await
        }
    }
}

impl Incoming {
    /// Returns the next non-empty part.
    pub async fn next(&mut self) -> Result<OutputChunk, Error> {
        // A WebSocket error and the end of the stream both mean that no Status arrived, which is
        // reported below.
        while let Some(Ok(message)) = self.0.next().await {
            let Message::Binary(data) = message else {
                continue;
            };
            // The first byte names the stream, and at least one more must follow.
            match data[..] {
                [STDOUT, _, ..] => return Ok(OutputChunk::Stdout(data.slice(1..))),
                [STDERR, _, ..] => return Ok(OutputChunk::Stderr(data.slice(1..))),
                [STATUS, _, ..] => return Ok(OutputChunk::Status(data.slice(1..))),
                _ => {}
            }
        }
        Err(Error::Process("the connection was lost".into()))
    }
}
