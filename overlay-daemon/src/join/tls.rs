//! TLS 1.3 in which the issuer has a raw Ed25519 key (RFC 7250), which the new node recognises by
//! the fingerprint in its token.

use std::sync::Arc;

use rustls::Error;
use rustls::server::NoClientAuth;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::token::{Fingerprint, fingerprint};
use crate::system::raw_keys::{self, KeyVerifier};

/// Builds the issuer's TLS acceptor, and returns it with the key's fingerprint.
pub(super) fn acceptor(private_key: &[u8; 32]) -> Result<(TlsAcceptor, Fingerprint), Error> {
    let key = raw_keys::key_pair(private_key)?;
    let fingerprint = fingerprint(key.end_entity_cert()?);
    let config = raw_keys::server_config(key, Arc::new(NoClientAuth))?;
    Ok((Arc::new(config).into(), fingerprint))
}

/// Builds the new node's TLS connector, which accepts only the key with this fingerprint.
pub(super) fn connector(issuer: Fingerprint) -> Result<TlsConnector, Error> {
    let verifier = KeyVerifier::new(move |key| fingerprint(key) == issuer);
    let config = raw_keys::client_config(verifier)?.with_no_client_auth();
    Ok(Arc::new(config).into())
}
