//! The client certificate. It is not parsed, because rustls refuses one of X.509 version 1, which the API server accepts.

use std::sync::Arc;

use base::Problem;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys};
use secrecy::ExposeSecret;

use crate::kubeconfig::{User, data_or_file};

const CERTIFICATE: &str = "client-certificate";
const KEY: &str = "client-key";

pub fn present(user: &User, settings: &mut ClientConfig) -> Result<(), Problem> {
    let Some(chain) = data_or_file(
        CERTIFICATE,
        user.client_certificate_data.as_deref(),
        user.client_certificate.as_deref(),
    )?
    else {
        return Ok(());
    };
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&chain)
        .map_while(Result::ok)
        .collect();
    if chain.is_empty() {
        return Err(Problem::new(CERTIFICATE, "it contains no certificate")
            .with_remedy("use the format PEM"));
    }
    let key = data_or_file(
        KEY,
        user.client_key_data
            .as_ref()
            .map(ExposeSecret::expose_secret),
        user.client_key.as_deref(),
    )?;
    let key = key
        .and_then(|key| PrivateKeyDer::from_pem_slice(&key).ok())
        .and_then(|key| {
            settings
                .crypto_provider()
                .key_provider
                .load_private_key(key)
                .ok()
        })
        .ok_or_else(|| {
            Problem::new(KEY, "there is no usable key")
                .with_remedy("use PEM with RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519")
        })?;
    let identity = CertifiedKey::new(chain, key);
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err(Problem::new(KEY, "it belongs to another certificate"));
    }
    settings.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
    Ok(())
}
