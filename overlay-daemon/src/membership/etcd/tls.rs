//! TLS settings for the etcd client: the CA and the client certificate.

mod handshake;

use std::path::Path;
use std::sync::Arc;

use cni::files;
use k8s_access::x509::{self, Authorities, KeyError};
use node_api::Problem;
use node_api::config::Config;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

pub(super) use self::handshake::HandshakeError;

const NAME_PEM: &str = "name a readable file in PEM format";

/// Without `etcd_ca`, no server certificate is accepted; the configuration requires it for `https`
/// endpoints.
pub(super) fn client_config(config: &Config) -> Result<ClientConfig, Problem> {
    let provider = k8s_access::tls_provider();
    let mut verifier = Authorities::default();
    if let Some(path) = &config.etcd_ca {
        let file = PemFile {
            key: "etcd_ca",
            path,
        };
        for certificate in file.certificates()? {
            verifier
                .trust(certificate)
                .map_err(|error| file.invalid(error, NAME_PEM))?;
        }
    }
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Problem::new("TLS", error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let (Some(certificate), Some(key)) = (&config.etcd_certificate, &config.etcd_key) else {
        return Ok(builder.with_no_client_auth());
    };
    let identity = SingleCertAndKey::from(identity(certificate, key)?);
    Ok(builder.with_client_cert_resolver(Arc::new(identity)))
}

/// Reads the client's certificate and its private key.
fn identity(certificate: &Path, key: &Path) -> Result<CertifiedKey, Problem> {
    let certificate_file = PemFile {
        key: "etcd_certificate",
        path: certificate,
    };
    let key_file = PemFile {
        key: "etcd_key",
        path: key,
    };
    let chain = certificate_file.certificates()?;
    let key_pem = key_file.read()?;
    x509::client_certificate(chain, &key_pem).map_err(|error| match error {
        KeyError::Missing => {
            let remedy = format!("name the key, or convert it: `openssl pkey -in {} -out NEW`", key.display());
            key_file.invalid("it contains no unencrypted private key in PEM format", &remedy)
        }
        KeyError::Unsupported => key_file.invalid(
            "the key is not RSA with 2048, 3072 or 4096 bits, ECDSA with P-256 or P-384, or Ed25519",
            "issue a certificate for a new key: `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out NEW`",
        ),
        KeyError::NotCertified => {
            let cause = format!("it is not the key of the first certificate in {}", certificate.display());
            key_file.invalid(cause, "name the key for which \"etcd_certificate\" was issued")
        }
    })
}

/// A PEM file and the setting that points to it.
struct PemFile<'a> {
    key: &'static str,
    path: &'a Path,
}

impl PemFile<'_> {
    /// The certificates in the file, of which there must be at least one.
    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Problem> {
        let certificates: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(&self.read()?).collect();
        match certificates {
            Ok(certificates) if !certificates.is_empty() => Ok(certificates),
            // The remedy is the same for a file without certificates and for malformed PEM.
            Ok(_) | Err(_) => {
                let path = self.path.display();
                let remedy = format!(
                    "name the certificate, or convert it: `openssl x509 -in {path} -out NEW`"
                );
                Err(self.invalid("it contains no certificate in PEM format", &remedy))
            }
        }
    }

    fn read(&self) -> Result<Vec<u8>, Problem> {
        files::read(self.path).map_err(|error| self.invalid(error, NAME_PEM))
    }

    fn invalid(&self, cause: impl ToString, remedy: &str) -> Problem {
        let cause = format!("{}: {}", self.path.display(), cause.to_string());
        Problem::new(format!("\"{}\"", self.key), cause).with_remedy(remedy)
    }
}

#[cfg(test)]
mod tests;
