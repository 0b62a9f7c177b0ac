//! Why a TLS handshake with a member fails.

use std::error::Error;
use std::io;
use std::iter::successors;

use rustls::{AlertDescription as Alert, CertificateError};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    #[error("invalid peer certificate: no authority in \"etcd_ca\" has signed it")]
    UnknownIssuer,
    #[error("invalid peer certificate: it is marked as that of an authority (CA:TRUE)")]
    Authority,
    #[error("invalid peer certificate: it has expired or is not valid yet")]
    Period,
    #[error("invalid peer certificate: its subjectAltName does not contain this host")]
    Name,
    #[error("invalid peer certificate: its extendedKeyUsage lacks serverAuth")]
    Purpose,
    #[error("the member requires a client certificate that it can verify")]
    ClientCertificate,
    #[error("the answer is not TLS")]
    NotTls,
    #[error("TLS: {0}")]
    Other(String),
}

impl HandshakeError {
    /// Searches an error's chain of causes for a TLS error.
    pub fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        // `io::Error::source` skips the wrapped error, so use `get_ref` instead.
        let mut causes = successors(Some(error), |&error| {
            match error.downcast_ref::<io::Error>() {
                Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
                None => error.source(),
            }
        });
        causes
            .find_map(|cause| cause.downcast_ref::<rustls::Error>())
            .map(Self::from)
    }

    pub fn remedy(&self) -> &'static str {
        match self {
            Self::UnknownIssuer => {
                "name the authority of the member's --cert-file in \"etcd_ca\", with its intermediate certificates"
            }
            Self::Authority => {
                "append the member's --cert-file to the file in \"etcd_ca\", or issue it with `basicConstraints = CA:FALSE`"
            }
            Self::Period => "check the clock of this node, and renew the member's --cert-file",
            Self::Name => {
                "use a name in \"etcd_endpoints\" that `openssl x509 -noout -ext subjectAltName -in FILE` shows for the member's --cert-file"
            }
            Self::Purpose => {
                "issue the member's --cert-file with `extendedKeyUsage = serverAuth, clientAuth`"
            }
            Self::ClientCertificate => {
                "set \"etcd_certificate\" and \"etcd_key\", and test the certificate against the member's --trusted-ca-file: `openssl verify -purpose sslclient -CAfile CA FILE`"
            }
            Self::NotTls => {
                "write http:// in \"etcd_endpoints\", or start the member with an https:// client URL"
            }
            Self::Other(_) => {
                "the member needs an X.509 version 3 certificate with a subjectAltName, SHA-256 or better, and a key of the type RSA (2048 bits or more), P-256, P-384 or Ed25519; `openssl s_client -connect HOST:PORT` shows it"
            }
        }
    }
}

impl From<&rustls::Error> for HandshakeError {
    fn from(error: &rustls::Error) -> Self {
        use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
        match error {
            // A bad signature means that a different CA with the same name signed the certificate.
            InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            ) => Self::UnknownIssuer,
            InvalidCertificate(
                CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYetContext { .. },
            ) => Self::Period,
            InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => Self::Name,
            InvalidCertificate(CertificateError::InvalidPurposeContext { .. }) => Self::Purpose,
            InvalidCertificate(CertificateError::Other(other))
                if other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) =>
            {
                Self::Authority
            }
            AlertReceived(
                Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateRequired
                | Alert::CertificateRevoked
                | Alert::UnknownCA,
            ) => Self::ClientCertificate,
            InvalidMessage(_) => Self::NotTls,
            other => Self::Other(other.to_string()),
        }
    }
}
