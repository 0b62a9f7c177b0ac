//! Verifies the certificate of a server according to a [`Trust`].

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::Problem;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use rustls_platform_verifier::BuilderVerifierExt;

use crate::cryptography::tls_provider;
use crate::documents;
use crate::x509::{Authorities, algorithms};

/// Which server certificates to accept.
#[derive(Clone, Debug)]
pub enum Trust {
    /// The certificates issued by the operating system's certificate authorities.
    System,
    /// The certificates issued by the authorities in this PEM text.
    Authorities(Vec<u8>),
    /// The certificates issued by the authorities in a PEM file, which can be rotated.
    File(PathBuf),
    /// All certificates: `insecure-skip-tls-verify`.
    Anyone,
}

/// The TLS settings of a client without a certificate.
pub fn client_config(trust: &Trust) -> Result<ClientConfig, Box<dyn Error + Send + Sync>> {
    let provider = tls_provider();
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = match trust {
        Trust::System => builder.with_platform_verifier()?,
        Trust::Authorities(pem) => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(parse(pem)?)),
        Trust::File(path) => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(RotatedFile::open(path)?)),
        Trust::Anyone => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyServer)),
    };
    Ok(builder.with_no_client_auth())
}

fn parse(pem: &[u8]) -> Result<Authorities, Problem> {
    let invalid = |error: &dyn Error| {
        Problem::new("certificate-authority", error).with_remedy("use certificates in PEM")
    };
    let mut roots = Authorities::default();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        let certificate = certificate.map_err(|error| invalid(&error))?;
        roots.trust(certificate).map_err(|error| invalid(&error))?;
    }
    Ok(roots)
}

/// Certificate authorities that are reread from a file for each handshake.
#[derive(Debug)]
struct RotatedFile {
    path: PathBuf,
    /// The last valid content, which is used while the file is missing or invalid.
    roots: Mutex<Authorities>,
}

impl RotatedFile {
    fn open(path: &Path) -> Result<Self, Problem> {
        Ok(Self {
            roots: Mutex::new(Self::read(path)?),
            path: path.to_owned(),
        })
    }

    fn read(path: &Path) -> Result<Authorities, Problem> {
        let pem = documents::load(path).map_err(|error| Problem::new(path.display(), error))?;
        let roots = parse(&pem)?;
        if roots.is_empty() {
            return Err(Problem::new(path.display(), "it contains no certificate"));
        }
        Ok(roots)
    }

    /// Reads the file again, and returns the last valid authorities.
    fn reload(&self) -> Authorities {
        let mut roots = self.roots.lock();
        match Self::read(&self.path) {
            Ok(current) => *roots = current,
            Err(problem) => tracing::warn!(
                "cannot reload the API server's CA certificates, so the old ones are kept: {problem}"
            ),
        }
        roots.clone()
    }
}

impl ServerCertVerifier for RotatedFile {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.reload()
            .verify_server_cert(leaf, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, leaf, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, leaf, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

/// The verifier for [`Trust::Anyone`]. It checks no signatures either: an unverified certificate
/// proves nothing, and may be of X.509 version 1, which rustls cannot parse.
#[derive(Debug)]
struct AcceptAnyServer;

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _leaf: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _leaf: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn authorities_of_a_file_can_be_rotated() {
        let issue = || rcgen::generate_simple_self_signed(["api.test".to_owned()]).unwrap();
        let first = issue().cert;
        let second = issue().cert;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ca.crt");
        fs::write(&path, first.pem()).unwrap();
        let verifier = RotatedFile::open(&path).unwrap();
        let accepts = |certificate: &rcgen::Certificate, name: &'static str| {
            let name = name.try_into().unwrap();
            verifier
                .verify_server_cert(certificate.der(), &[], &name, &[], UnixTime::now())
                .is_ok()
        };
        assert!(accepts(&first, "api.test"));
        assert!(!accepts(&first, "other.test"));
        assert!(!accepts(&second, "api.test"));

        fs::write(&path, second.pem()).unwrap();
        assert!(accepts(&second, "api.test"));
        assert!(!accepts(&first, "api.test"));

        fs::write(&path, "").unwrap();
        assert!(accepts(&second, "api.test"));
        assert!(!accepts(&first, "api.test"));
    }
}
