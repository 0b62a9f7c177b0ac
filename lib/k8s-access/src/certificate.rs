//! Holds the client certificate, which the credentials renew and each TLS handshake reads.
//!
//! The certificate is not parsed, because rustls refuses one of X.509 version 1, which the API
//! server accepts.

use std::sync::Arc;

use base::Problem;
use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;
use secrecy::ExposeSecret;

use crate::kubeconfig::{User, data_or_file};
use crate::x509::{self, KeyError};

const CERTIFICATE: &str = "client-certificate";
const KEY: &str = "client-key";

/// The certificate for the next handshake. Clones share it, so that a renewal reaches the dialers
/// of all servers.
#[derive(Clone, Debug, Default)]
pub struct ClientCertificate(Arc<Mutex<CurrentCertificate>>);

#[derive(Debug, Default)]
struct CurrentCertificate {
    certified: Option<Arc<CertifiedKey>>,
    generation: u64,
}

impl ClientCertificate {
    /// A counter that increases whenever the certificate changes. A connection keeps the
    /// certificate from its handshake, so connections from an older generation must not be used for
    /// new requests.
    pub fn generation(&self) -> u64 {
        self.0.lock().generation
    }

    /// Loads `user`'s certificate. On error, the previous certificate is kept.
    pub(crate) fn load(&self, user: &User) -> Result<(), Problem> {
        let chain = data_or_file(
            CERTIFICATE,
            user.client_certificate_data.as_deref(),
            user.client_certificate.as_deref(),
        )?;
        let Some(chain) = chain else {
            self.clear();
            return Ok(());
        };
        let key_data = user.client_key_data.as_ref();
        let key = data_or_file(
            KEY,
            key_data.map(ExposeSecret::expose_secret),
            user.client_key.as_deref(),
        )?;
        self.set(&chain, &key.unwrap_or_default())
    }

    /// Replaces the certificate if it differs. Both arguments are PEM. On error, the previous
    /// certificate is kept.
    pub(crate) fn set(&self, chain: &[u8], key: &[u8]) -> Result<(), Problem> {
        // The chain ends at a malformed section. The parser's error is not passed on: it can quote
        // a line of a key that is in the same file.
        let chain: Vec<_> = CertificateDer::pem_slice_iter(chain)
            .map_while(Result::ok)
            .collect();
        if chain.is_empty() {
            return Err(Problem::new(CERTIFICATE, "it contains no certificate")
                .with_remedy("use the format PEM"));
        }
        let mut current = self.0.lock();
        let is_unchanged = current
            .certified
            .as_ref()
            .is_some_and(|old| old.cert == chain);
        if is_unchanged {
            return Ok(());
        }
        let certified = x509::client_certificate(chain, key).map_err(|error| match error {
            KeyError::Missing | KeyError::Unsupported => {
                Problem::new(KEY, "there is no usable key")
                    .with_remedy("use PEM with RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519")
            }
            KeyError::NotCertified => Problem::new(KEY, "it belongs to another certificate"),
        })?;
        if current.certified.is_some() {
            tracing::info!("the client certificate for the API server has been renewed");
        }
        current.certified = Some(Arc::new(certified));
        current.generation += 1;
        Ok(())
    }

    /// Makes later handshakes present no certificate.
    pub(crate) fn clear(&self) {
        let mut current = self.0.lock();
        if current.certified.is_some() {
            current.certified = None;
            current.generation += 1;
        }
    }
}

impl ResolvesClientCert for ClientCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.lock().certified.clone()
    }

    fn has_certs(&self) -> bool {
        self.0.lock().certified.is_some()
    }
}
