//! The TLS settings of the client: the certificate authority, and the client's own certificate.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::config::Config;
use crate::model::Problem;

/// Without `etcd_ca`, no server certificate is accepted; the configuration requires it for `https` endpoints.
pub(super) fn client_config(config: &Config) -> Result<ClientConfig, Problem> {
    let mut roots = RootCertStore::empty();
    if let Some(file) = &config.etcd_ca {
        for certificate in certificates("etcd_ca", file)? {
            roots
                .add(certificate)
                .map_err(|error| invalid("etcd_ca", file, error))?;
        }
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Problem::new("TLS", error))?
        .with_root_certificates(roots);
    let (Some(certificate), Some(key)) = (&config.etcd_certificate, &config.etcd_key) else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = certificates("etcd_certificate", certificate)?;
    let private =
        PrivateKeyDer::from_pem_file(key).map_err(|error| invalid("etcd_key", key, error))?;
    builder
        .with_client_auth_cert(chain, private)
        .map_err(|error| invalid("etcd_key", key, error))
}

fn certificates(key: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let certificates = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    let certificates: Vec<_> = certificates.map_err(|error| invalid(key, file, error))?;
    if certificates.is_empty() {
        Err(invalid(key, file, "the file contains no certificate"))
    } else {
        Ok(certificates)
    }
}

fn invalid(key: &str, file: &Path, cause: impl ToString) -> Problem {
    let cause = format!("{}: {}", file.display(), cause.to_string());
    Problem::new(format!("\"{key}\""), cause).with_remedy("name a readable file in PEM format")
}
