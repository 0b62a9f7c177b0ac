//! Mutual TLS 1.3, authenticated with node keys.

use std::sync::Arc;

use gossip::{PrivateKey, PublicKey};
use rustls::Error;
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::membership::Membership;
use crate::system::raw_keys::{self, KeyVerifier, is_key};

/// The ALPN protocol name, including its version.
const PROTOCOL: &[u8] = b"heddle-flows/1";

/// Accepts the nodes that are members at the time of the handshake.
pub(super) fn acceptor(
    own: &PrivateKey,
    membership: watch::Receiver<Membership>,
) -> Result<TlsAcceptor, Error> {
    let members = KeyVerifier::new(move |info| {
        let membership = membership.borrow();
        membership
            .keys
            .values()
            .any(|key| is_key(info, key.bytes()))
    });
    let mut config = raw_keys::server_config(raw_keys::key_pair(own.reveal())?, members)?;
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(Arc::new(config).into())
}

/// Authenticates with the key `own`, and accepts only a server with the key `peer`.
pub(super) fn connector(own: &PrivateKey, peer: PublicKey) -> Result<TlsConnector, Error> {
    let own = AlwaysResolvesClientRawPublicKeys::new(raw_keys::key_pair(own.reveal())?);
    let peer = KeyVerifier::new(move |info| is_key(info, peer.bytes()));
    let mut config = raw_keys::client_config(peer)?.with_client_cert_resolver(Arc::new(own));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(Arc::new(config).into())
}
