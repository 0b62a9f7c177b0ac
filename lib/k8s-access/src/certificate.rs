//! The client certificate. The crate `kube` would parse it, and refuse one of X.509 version 1, which the API server accepts.

use std::sync::Arc;

use base::Problem;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kube::config::AuthInfo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys};
use secrecy::ExposeSecret;

use crate::documents;

const CERTIFICATE: &str = "client-certificate";
const KEY: &str = "client-key";

pub fn present(user: &AuthInfo, settings: &mut ClientConfig) -> Result<(), Problem> {
    let Some(chain) = content(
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
    let key = content(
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

fn content(
    field: &str,
    data: Option<&str>,
    file: Option<&str>,
) -> Result<Option<Vec<u8>>, Problem> {
    match (data, file) {
        (Some(data), _) => STANDARD
            .decode(data)
            .map(Some)
            .map_err(|_| Problem::new(format!("{field}-data"), "it is not base64")),
        (None, Some(file)) => documents::load(file.as_ref())
            .map(Some)
            .map_err(|error| Problem::new(file, error)),
        (None, None) => Ok(None),
    }
}
