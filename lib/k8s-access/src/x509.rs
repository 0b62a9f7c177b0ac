//! Applies Go's certificate rules where rustls is stricter, because Kubernetes and etcd are written
//! in Go.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::cryptography::tls_provider;

/// Accepts a server if its certificate chains to a trusted authority or is itself trusted.
///
/// On its own, rustls rejects a server certificate created by `openssl req -x509`, because it is
/// marked as a CA certificate.
#[derive(Clone, Debug)]
pub struct Authorities {
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
}

impl Default for Authorities {
    fn default() -> Self {
        Self {
            roots: RootCertStore::empty(),
            trusted: Vec::new(),
        }
    }
}

impl Authorities {
    /// # Errors
    /// If the certificate is malformed.
    pub fn trust(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        self.roots.add(certificate.clone())?;
        self.trusted.push(certificate);
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.trusted.is_empty()
    }
}

impl ServerCertVerifier for Authorities {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        let all = algorithms().all;
        let chain = verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            all,
        );
        if let Err(error) = chain {
            let is_trusted_itself = lacks_only_chain(&error) && self.trusted.contains(leaf);
            if !is_trusted_itself {
                return Err(error);
            }
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, leaf, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, leaf, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

/// Why a private key cannot be used with a client certificate. Each caller names its own setting
/// and remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyError {
    /// The text contains no unencrypted private key in PEM format.
    Missing,
    /// The key is not RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519.
    Unsupported,
    /// The first certificate of the chain was not issued for this key.
    NotCertified,
}

/// Combines a client's certificate chain, which begins with its own certificate, with its private
/// key.
///
/// # Errors
/// If `key_pem` has no usable key for that certificate.
pub fn client_certificate(
    chain: Vec<CertificateDer<'static>>,
    key_pem: &[u8],
) -> Result<CertifiedKey, KeyError> {
    // Discard the libraries' errors: the PEM parser's error can quote a line of the secret file.
    let encoded = PrivateKeyDer::from_pem_slice(key_pem).map_err(|_| KeyError::Missing)?;
    let key = any_supported_type(&encoded).map_err(|_| KeyError::Unsupported)?;
    let is_certified = chain.first().is_some_and(|leaf| certifies(leaf, &*key));
    if !is_certified {
        return Err(KeyError::NotCertified);
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Whether a certificate was issued for a key. The certificate is not parsed, because rustls
/// refuses X.509 version 1, which the API server and etcd accept.
fn certifies(certificate: &CertificateDer<'_>, key: &dyn SigningKey) -> bool {
    // A certificate contains the encoded public key verbatim. Keys that don't expose their public
    // half are accepted.
    key.public_key().is_none_or(|public| {
        let mut parts = certificate.windows(public.len());
        parts.any(|part| part == &*public)
    })
}

pub(crate) fn algorithms() -> WebPkiSupportedAlgorithms {
    tls_provider().signature_verification_algorithms
}

/// Whether the only problem is that no authority vouches for the certificate. webpki reports these
/// errors only after checking the validity period.
fn lacks_only_chain(error: &Error) -> bool {
    match error {
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => true,
        Error::InvalidCertificate(CertificateError::Other(other)) => {
            other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    /// As `openssl req -x509` writes it.
    fn self_signed(last_year: i32) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["api.test".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(last_year, 1, 1);
        let certificate = params.self_signed(&KeyPair::generate().unwrap());
        certificate.unwrap().into()
    }

    #[test]
    fn pinned_server_certificate_needs_only_a_valid_name_and_period() {
        let [trusted, expired, other] = [2999, 2000, 2999].map(self_signed);
        let mut authorities = Authorities::default();
        authorities.trust(trusted.clone()).unwrap();
        authorities.trust(expired.clone()).unwrap();
        let accepts = |leaf, name: &'static str| {
            let name = name.try_into().unwrap();
            let verified = authorities.verify_server_cert(leaf, &[], &name, &[], UnixTime::now());
            verified.is_ok()
        };
        assert!(accepts(&trusted, "api.test"));
        assert!(!accepts(&trusted, "other.test"));
        assert!(!accepts(&expired, "api.test"));
        assert!(!accepts(&other, "api.test"));
    }
}
