//! TLS 1.3 with raw Ed25519 keys instead of certificates (RFC 7250).

use std::fmt;
use std::sync::Arc;

use k8s_access::tls_provider;
use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error,
    ServerConfig, SignatureScheme,
};

/// The PKCS #8 prefix for a 32-byte Ed25519 private key (RFC 8410, section 10.3).
const PKCS8_HEADER: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
/// The `SubjectPublicKeyInfo` prefix for a 32-byte Ed25519 public key (RFC 8410, section 10.1).
const SPKI_HEADER: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
/// The handshake error for a key that we don't accept.
const OTHER_KEY: Error =
    Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure);

/// The key pair with this private key. Its only "certificate" is the `SubjectPublicKeyInfo`.
pub(crate) fn key_pair(private_key: &[u8; 32]) -> Result<Arc<CertifiedKey>, Error> {
    let key = any_eddsa_type(&[PKCS8_HEADER, private_key].concat().into())?;
    let public = key.public_key().ok_or(Error::NoCertificatesPresented)?;
    let public = public.to_vec().into();
    Ok(Arc::new(CertifiedKey::new(vec![public], key)))
}

/// Whether the `SubjectPublicKeyInfo` in `info` holds this Ed25519 key.
pub(crate) fn is_key(info: &[u8], key: &[u8; 32]) -> bool {
    info.strip_prefix(SPKI_HEADER) == Some(key)
}

/// Builds a server configuration with this key. Session resumption is off, so every connection is
/// verified.
pub(crate) fn server_config(
    key: Arc<CertifiedKey>,
    clients: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, Error> {
    let mut config = ServerConfig::builder_with_provider(tls_provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

/// Starts a client configuration that verifies the server with `server`. The caller adds the
/// client's own key, if any.
pub(crate) fn client_config(
    server: Arc<KeyVerifier>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    let builder =
        ClientConfig::builder_with_provider(tls_provider()).with_protocol_versions(&[&TLS13])?;
    Ok(builder.dangerous().with_custom_certificate_verifier(server))
}

/// Extracts the TLS error, if any, from a connection's I/O error.
pub(crate) fn tls_error(error: &std::io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether the connection failed because we rejected the other side's key.
pub(crate) fn is_other_key(error: &std::io::Error) -> bool {
    tls_error(error) == Some(&OTHER_KEY)
}

/// Decides whether the key in a `SubjectPublicKeyInfo` is accepted.
type KeyTest = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// Accepts the servers or clients that own certain keys.
pub(crate) struct KeyVerifier {
    is_accepted: KeyTest,
    algorithms: WebPkiSupportedAlgorithms,
}

impl KeyVerifier {
    /// `is_accepted` receives the `SubjectPublicKeyInfo`.
    pub fn new(is_accepted: impl Fn(&[u8]) -> bool + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            is_accepted: Box::new(is_accepted),
            algorithms: tls_provider().signature_verification_algorithms,
        })
    }

    fn verify_key(&self, key: &CertificateDer<'_>) -> Result<(), Error> {
        if (self.is_accepted)(key) {
            Ok(())
        } else {
            Err(OTHER_KEY)
        }
    }
}

impl fmt::Debug for KeyVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyVerifier").finish_non_exhaustive()
    }
}

/// The methods shared by the client and server verifier traits.
macro_rules! signature_methods {
    () => {
        /// Always fails, because we only offer TLS 1.3.
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(OTHER_KEY)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = key.as_ref().into();
            verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for KeyVerifier {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_key(key)
            .map(|()| ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for KeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_key(key)
            .map(|()| ClientCertVerified::assertion())
    }

    signature_methods!();
}
