//! The header `Authorization`, from a password, a token, a file, an `auth-provider` or a credential plugin.

use std::path::{Path, PathBuf};

use base::Problem;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use jiff::{SignedDuration, Timestamp};
use secrecy::ExposeSecret;
use tower::BoxError;

use crate::credential_plugin::{self, Issued};
use crate::kubeconfig::{AuthProvider, CredentialPlugin, User};
use crate::{auth_provider, documents};

/// A token is replaced this long before it expires.
const MARGIN: SignedDuration = SignedDuration::from_secs(10);

/// A token, and its source.
#[derive(Default)]
#[allow(missing_debug_implementations, reason = "it contains secrets")]
pub struct Credentials {
    header: Option<HeaderValue>,
    /// The file is read for each request, so that it can be rotated. While it is missing, the last token is used.
    file: Option<PathBuf>,
    /// The issuer of a token that expires, and the time at which it does.
    renewal: Option<(Issuer, Timestamp)>,
}

#[derive(Clone)]
enum Issuer {
    Plugin(CredentialPlugin),
    Provider(AuthProvider),
}

impl Issuer {
    fn issue(&self) -> Result<Issued, Problem> {
        match self {
            Self::Plugin(plugin) => credential_plugin::run(plugin),
            Self::Provider(provider) => auth_provider::issue(provider),
        }
    }
}

impl Credentials {
    /// Reads the token of `user`, or runs its credential plugin. A certificate of the plugin becomes that of `user`.
    pub fn take(user: &mut User) -> Result<Self, Problem> {
        if let Some(provider) = user.auth_provider.take() {
            return Self::issued_by(Issuer::Provider(provider), user);
        }
        let mut credentials = Self::default();
        if let Some((name, password)) = user.username.as_ref().zip(user.password.as_ref()) {
            let pair = STANDARD.encode(format!("{name}:{}", password.expose_secret()));
            credentials.header = authorization("Basic", &pair)?;
            return Ok(credentials);
        }
        credentials.file = user.token_file.take().map(Into::into);
        let has_certificate = (user.client_certificate.is_some()
            || user.client_certificate_data.is_some())
            && (user.client_key.is_some() || user.client_key_data.is_some());
        let has_identity = user.username.is_some() || has_certificate;
        if let Some(token) = user.token.take() {
            credentials.header = bearer(token.expose_secret())?;
        } else if let Some(file) = &credentials.file {
            credentials.header = bearer_of_file(file)?;
        } else if !has_identity && let Some(plugin) = user.exec.take() {
            return Self::issued_by(Issuer::Plugin(plugin), user);
        }
        Ok(credentials)
    }

    fn issued_by(issuer: Issuer, user: &mut User) -> Result<Self, Problem> {
        let issued = issuer.issue()?;
        let header = bearer(&issued.token.unwrap_or_default())?;
        let expiry = issued.expiration_timestamp.filter(|_| header.is_some());
        if let Some((certificate, key)) = issued
            .client_certificate_data
            .filter(|text| !text.is_empty())
            .zip(issued.client_key_data)
        {
            user.client_certificate_data = Some(STANDARD.encode(certificate));
            user.client_key_data = Some(STANDARD.encode(key).into());
        }
        Ok(Self {
            header,
            file: None,
            renewal: expiry.map(|time| (issuer, time)),
        })
    }

    /// The header for a request. Renews the token if it has been rotated, or is about to expire.
    pub(crate) async fn refresh(&mut self) -> Result<Option<HeaderValue>, BoxError> {
        if let Some(file) = self.file.as_deref().filter(|file| file.is_file())
            && let Ok(Some(header)) = bearer_of_file(file)
        {
            self.header = Some(header);
        }
        if let Some((issuer, expiry)) = &mut self.renewal
            && expiry.duration_since(Timestamp::now()) < MARGIN
        {
            let issuer = issuer.clone();
            let issued = tokio::task::spawn_blocking(move || issuer.issue()).await??;
            self.header = bearer(&issued.token.unwrap_or_default())?;
            *expiry = issued.expiration_timestamp.unwrap_or(Timestamp::MAX);
        }
        Ok(self.header.clone())
    }
}

fn bearer_of_file(file: &Path) -> Result<Option<HeaderValue>, Problem> {
    let content = documents::load(file).map_err(|error| Problem::new(file.display(), error))?;
    bearer(&String::from_utf8_lossy(&content))
}

fn bearer(token: &str) -> Result<Option<HeaderValue>, Problem> {
    authorization("Bearer", token.trim_start_matches('\u{feff}').trim())
}

/// `None` for an empty token.
fn authorization(scheme: &str, token: &str) -> Result<Option<HeaderValue>, Problem> {
    let mut value = HeaderValue::try_from(format!("{scheme} {token}")).map_err(|_| {
        Problem::new(
            "the token",
            "it contains a line break or a control character",
        )
        .with_remedy("write it in one line")
    })?;
    value.set_sensitive(true);
    Ok((!token.is_empty()).then_some(value))
}
