//! The transport for replication datagrams. Unit tests replace it with a fake.

use std::net::{IpAddr, SocketAddr};

use node_api::channel::Kind;
use node_api::config::Config;
use tokio::sync::mpsc;

use crate::core::State;
use crate::peers::{Channel, Datagram};

const MAX_QUEUED_DATAGRAMS: usize = 256;

/// Exchanges datagrams with the peers, which are identified by the addresses of their VXLAN
/// devices.
pub(super) trait Transport {
    /// Waits for the next datagram. Returns `None` once no more can arrive. Cancel safe.
    fn receive(&mut self) -> impl Future<Output = Option<Datagram>> + Send;

    /// Sends a datagram, which may be lost.
    fn send(&self, to: IpAddr, bytes: &[u8]) -> impl Future<Output = ()> + Send;
}

/// The channel to the peers, on `probe_port`.
#[derive(Debug)]
pub(super) struct ChannelTransport {
    channel: Channel,
    port: u16,
    received: mpsc::Receiver<Datagram>,
}

impl ChannelTransport {
    /// Registers with the channel to receive name datagrams.
    pub fn register(config: &Config, state: &State) -> Self {
        let channel = state.shared::<Channel>();
        Self {
            received: channel.register(&[Kind::Names], MAX_QUEUED_DATAGRAMS),
            channel,
            port: config.probe_port,
        }
    }
}

impl Transport for ChannelTransport {
    async fn receive(&mut self) -> Option<Datagram> {
        self.received.recv().await
    }

    async fn send(&self, to: IpAddr, bytes: &[u8]) {
        let source = self.channel.overlay_address(to);
        let destination = SocketAddr::new(to, self.port);
        self.channel.send(source, destination, bytes).await;
    }
}
