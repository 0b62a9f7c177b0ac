//! What one user of a kubeconfig presents: a password, a token, a certificate, or the result of a
//! credential plugin or an `auth-provider`.
//!
//! A credential plugin or an `auth-provider` is called an issuer. [`Identity::load`] reads the
//! static credentials. Before each request, [`Identity::reload_files`] picks up renewed files, and
//! [`Identity::present`] runs the issuer if necessary and returns the headers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::Problem;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use jiff::{SignedDuration, Timestamp};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use secrecy::ExposeSecret;
use tokio::time::Instant;

use crate::certificate::ClientCertificate;
use crate::kubeconfig::User;
use crate::subprocess::Supervision;
use crate::{auth_provider, credential_plugin, documents};

/// Issued credentials are replaced this long before they expire.
const MARGIN: SignedDuration = SignedDuration::from_secs(10);
/// How long to wait after an issuer fails. Without this delay, every watch would run it again.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The characters that a header's name cannot contain (RFC 9110, section 5.6.2), and the percent
/// sign.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The current credentials of one user.
#[derive(Default)]
pub struct Identity {
    /// The user's settings, minus any credential sources that another source overrides.
    user: User,
    certificate: ClientCertificate,
    impersonation: HeaderMap,
    authorization: Option<HeaderValue>,
    /// When the issued credentials expire; `None` until the first are issued.
    expiry: Option<Timestamp>,
    rejection: Rejection,
    failure: Option<IssuerFailure>,
}

/// A failed run of the issuer. Requests fail with `problem` until `retry_at`.
struct IssuerFailure {
    problem: Problem,
    retry_at: Instant,
}

/// The credentials for one request, besides the certificate.
#[derive(Debug)]
pub struct Presentation {
    pub headers: HeaderMap,
    pub rejection: Rejection,
}

/// Records whether the server answered 401 to the credentials from one issuer run. As in client-go,
/// the next request then gets new credentials.
#[derive(Clone, Debug, Default)]
pub struct Rejection(Arc<AtomicBool>);

impl Rejection {
    pub fn record(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn is_recorded(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Identity {
    /// Reads `user`'s files and, if they are all valid, updates `certificate`. Does not run the
    /// issuer.
    pub fn load(mut user: User, certificate: ClientCertificate) -> Result<Self, Problem> {
        let authorization = take_authorization(&mut user)?;
        let impersonation =
            impersonation(&user).map_err(|error| Problem::new("the impersonated user", error))?;
        // With a credential plugin, the certificate comes from its output, in `issue`.
        if user.exec.is_none() {
            certificate.load(&user)?;
        }
        Ok(Self {
            user,
            certificate,
            impersonation,
            authorization,
            ..Self::default()
        })
    }

    pub fn certificate(&self) -> &ClientCertificate {
        &self.certificate
    }

    /// Rereads the token file and the certificate. If either is missing, empty or invalid, its last
    /// value is kept.
    pub fn reload_files(&mut self) -> Result<(), Problem> {
        // A pipe can be read only once.
        let is_regular = |file: &String| Path::new(file).is_file();
        let user = &self.user;
        if let Some(file) = &user.token_file
            && is_regular(file)
        {
            match bearer_of_file(file.as_ref()) {
                Ok(Some(header)) => self.authorization = Some(header),
                Ok(None) => {}
                // The file may be in the middle of a rotation. If the former token expires, the
                // server rejects it.
                Err(problem) => tracing::debug!("the former token stays: {problem}"),
            }
        }
        let mut files = user.client_certificate.iter().chain(&user.client_key);
        if user.exec.is_none() && files.all(is_regular) {
            self.certificate.load(user)?;
        }
        Ok(())
    }

    /// The headers for a request. Runs the issuer first, if its credentials are missing, rejected
    /// or about to expire.
    pub async fn present(&mut self, supervision: Supervision) -> Result<Presentation, Problem> {
        if let Some(failure) = &self.failure
            && Instant::now() < failure.retry_at
        {
            return Err(failure.problem.clone());
        }
        let is_valid = |expiry: Timestamp| expiry.duration_since(Timestamp::now()) >= MARGIN;
        if self.rejection.is_recorded() || !self.expiry.is_some_and(is_valid) {
            let issued = self.issue(supervision).await;
            if let Err(problem) = issued {
                self.failure = Some(IssuerFailure {
                    problem: problem.clone(),
                    retry_at: Instant::now() + RETRY_DELAY,
                });
                return Err(problem);
            }
        }
        let mut headers = self.impersonation.clone();
        if let Some(value) = &self.authorization {
            headers.insert(AUTHORIZATION, value.clone());
        }
        Ok(Presentation {
            headers,
            rejection: self.rejection.clone(),
        })
    }

    /// Runs the issuer, and stores its token and certificate. Does nothing for a user without an
    /// issuer.
    async fn issue(&mut self, supervision: Supervision) -> Result<(), Problem> {
        let issued = match (&self.user.auth_provider, &self.user.exec) {
            (Some(provider), _) => auth_provider::issue(provider, supervision).await?,
            (None, Some(plugin)) => credential_plugin::run(plugin, supervision).await?,
            (None, None) => return Ok(()),
        };
        let authorization = bearer(&issued.token.unwrap_or_default())?;
        let chain = issued.client_certificate_data.unwrap_or_default();
        if !chain.is_empty() {
            let key = issued.client_key_data.unwrap_or_default();
            self.certificate.set(chain.as_bytes(), key.as_bytes())?;
        } else if self.user.exec.is_some() {
            // The plugin has issued only a token this time. With an `auth-provider`, the
            // certificate is the kubeconfig's and stays.
            self.certificate.clear();
        }
        self.authorization = authorization;
        // Credentials without an expiry are used until the server rejects them.
        self.expiry = Some(issued.expiration_timestamp.unwrap_or(Timestamp::MAX));
        // Use a new flag so that a late 401 for the old credentials does not invalidate the new
        // ones.
        self.rejection = Rejection::default();
        Ok(())
    }
}

/// Builds the `Authorization` header for a password or token. Removes the token file and the plugin
/// from `user` if other credentials take precedence.
fn take_authorization(user: &mut User) -> Result<Option<HeaderValue>, Problem> {
    let has_certificate = (user.client_certificate.is_some()
        || user.client_certificate_data.is_some())
        && (user.client_key.is_some() || user.client_key_data.is_some());
    let has_token = user.token.is_some() || user.token_file.is_some();
    if has_certificate || has_token || user.username.is_some() || user.auth_provider.is_some() {
        user.exec = None;
    }
    if user.auth_provider.is_some() {
        user.token_file = None;
        return Ok(None);
    }
    if let Some((name, password)) = user.username.as_ref().zip(user.password.as_ref()) {
        let pair = STANDARD.encode(format!("{name}:{}", password.expose_secret()));
        user.token_file = None;
        return authorization("Basic", &pair);
    }
    // If both are set, the inline token is only the initial value: `reload_files` replaces it with
    // the file's content.
    match (&user.token, &user.token_file) {
        (Some(token), _) => bearer(token.expose_secret()),
        (None, Some(file)) => bearer_of_file(file.as_ref()),
        (None, None) => Ok(None),
    }
}

/// The `Authorization` header for the token in `file`; `None` if the file is empty.
fn bearer_of_file(file: &Path) -> Result<Option<HeaderValue>, Problem> {
    let token = documents::load(file)
        .and_then(|bytes| documents::decode(&bytes))
        .map_err(|error| Problem::new(file.display(), error))?;
    bearer(&token)
}

/// Builds the `Authorization` header for a bearer token. Whitespace around the token is trimmed.
fn bearer(token: &str) -> Result<Option<HeaderValue>, Problem> {
    authorization("Bearer", token.trim())
}

/// The `Authorization` header value; `None` for an empty token.
fn authorization(scheme: &str, token: &str) -> Result<Option<HeaderValue>, Problem> {
    let mut value = header_value(&format!("{scheme} {token}")).map_err(|_| {
        Problem::new(
            "the token",
            "it contains a line break or a control character",
        )
        .with_remedy("write it in one line")
    })?;
    value.set_sensitive(true);
    Ok((!token.is_empty()).then_some(value))
}

/// Like Go, this sends text that is not ASCII as UTF-8. `HeaderValue::try_from` would reject it.
fn header_value(text: &str) -> Result<HeaderValue, hyper::http::Error> {
    Ok(HeaderValue::from_bytes(text.as_bytes())?)
}

/// The headers for impersonating another user (`kubectl --as`).
fn impersonation(user: &User) -> Result<HeaderMap, hyper::http::Error> {
    let mut headers = HeaderMap::new();
    let mut append = |name: &str, values: &[String]| -> Result<(), hyper::http::Error> {
        for value in values {
            headers.append(HeaderName::try_from(name)?, header_value(value)?);
        }
        Ok(())
    };
    append("impersonate-user", user.impersonate.as_slice())?;
    append("impersonate-uid", user.impersonate_uid.as_slice())?;
    let groups = user.impersonate_groups.as_deref().unwrap_or_default();
    append("impersonate-group", groups)?;
    for (key, values) in user.impersonate_extra.iter().flatten() {
        let key = utf8_percent_encode(key, ESCAPED);
        append(&format!("impersonate-extra-{key}"), values)?;
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn token_file_is_decoded_and_invalid_bytes_are_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let header = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            bearer_of_file(file.path())
        };
        assert_eq!(header(b"\xef\xbb\xbfab\r\n").unwrap().unwrap(), "Bearer ab");
        assert_eq!(header(b"\xff\xfea\0b\0\n\0").unwrap().unwrap(), "Bearer ab");
        assert!(header(b"a\xe9b").unwrap_err().to_string().contains("UTF-8"));
    }

    #[test]
    fn each_value_of_the_impersonated_user_is_a_header() {
        let user = json!({"as": "bob", "as-uid": "7", "as-groups": ["a", "Domänen-Admins"], "as-user-extra": {"acme.test/team": ["x"]}});
        let headers = impersonation(&serde_json::from_value(user).unwrap()).unwrap();
        let values = |name: &str| Vec::from_iter(headers.get_all(name));
        assert_eq!(values("impersonate-user"), ["bob"]);
        assert_eq!(values("impersonate-uid"), ["7"]);
        assert_eq!(values("impersonate-group"), ["a", "Domänen-Admins"]);
        assert_eq!(values("impersonate-extra-acme.test%2fteam"), ["x"]);
    }
}
