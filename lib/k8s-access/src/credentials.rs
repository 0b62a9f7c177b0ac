//! The header `Authorization`. The crate `kube` panics for a token with a line break, and quotes the arguments of a credential plugin.

use std::path::PathBuf;
use std::sync::Arc;

use base::Problem;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::body::{Body, Incoming};
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Request, Response};
use jiff::{SignedDuration, Timestamp};
use kube::client::{AuthError, ConfigExt};
use kube::config::{AuthInfo, ExecConfig};
use secrecy::ExposeSecret;
use tokio::sync::Mutex;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceBuilder};

use crate::{credential_plugin, documents};

/// A token is replaced this long before it expires.
const MARGIN: SignedDuration = SignedDuration::from_secs(10);

/// Sends requests with the server's address and the user's credentials.
pub type Sender<B> = BoxCloneSyncService<Request<B>, Response<Incoming>, BoxError>;

/// A token, and its source.
#[derive(Default)]
#[allow(missing_debug_implementations, reason = "it contains secrets")]
pub struct Credentials {
    header: Option<HeaderValue>,
    /// It is read for each request, so that it can be rotated. While it is missing, the last token is used.
    file: Option<PathBuf>,
    /// With the time at which its token expires.
    plugin: Option<(ExecConfig, Timestamp)>,
}

impl Credentials {
    /// Takes the token from `user`, and runs its credential plugin. A certificate of the plugin becomes that of `user`.
    pub fn take(user: &mut AuthInfo) -> Result<Self, Problem> {
        let (mut token, plugin) = (
            user.token
                .take()
                .map(|token| token.expose_secret().to_owned()),
            user.exec.take(),
        );
        let mut credentials = Self {
            file: user.token_file.take().map(Into::into),
            ..Self::default()
        };
        if let Some(provider) = &user.auth_provider {
            if let Some(own) = provider.config.get("id-token") {
                (token, user.auth_provider) = (Some(own.clone()), None);
            } else if provider.config.contains_key("cmd-path")
                && !provider.config.contains_key("token-key")
            {
                return Err(failed_provider());
            }
        }
        let has_certificate = (user.client_certificate.is_some()
            || user.client_certificate_data.is_some())
            && (user.client_key.is_some() || user.client_key_data.is_some());
        if let Some(token) = token {
            credentials.header = bearer(&token)?;
        } else if let Some(file) = &credentials.file {
            let content =
                documents::load(file).map_err(|error| Problem::new(file.display(), error))?;
            credentials.header = bearer(&String::from_utf8_lossy(&content))?;
        } else if let Some(plugin) = plugin.filter(|_| user.username.is_none() && !has_certificate)
        {
            let issued = credential_plugin::run(&plugin)?;
            credentials.header = bearer(&issued.token.unwrap_or_default())?;
            credentials.plugin = issued
                .expiration_timestamp
                .filter(|_| credentials.header.is_some())
                .map(|time| (plugin, time));
            if let Some((certificate, key)) = issued
                .client_certificate_data
                .filter(|text| !text.is_empty())
                .zip(issued.client_key_data)
            {
                user.client_certificate_data = Some(STANDARD.encode(certificate));
                user.client_key_data = Some(STANDARD.encode(key).into());
            }
        }
        Ok(credentials)
    }

    /// Completes each request, and passes it to `send`. The user of `config` must have passed [`Self::take`].
    pub fn sender<B, F>(
        self,
        config: &kube::Config,
        send: impl Fn(Request<B>) -> F + Clone + Send + Sync + 'static,
    ) -> Result<Sender<B>, Problem>
    where
        B: Body + Send + 'static,
        F: Future<Output = Result<Response<Incoming>, BoxError>> + Send + 'static,
    {
        let credentials = Arc::new(Mutex::new(self));
        let service = ServiceBuilder::new()
            .map_err(|error: BoxError| {
                if error.is::<AuthError>() {
                    failed_provider().into()
                } else {
                    error
                }
            })
            .layer(config.base_uri_layer())
            .option_layer(config.auth_layer().map_err(|_| failed_provider())?)
            .layer(
                config
                    .extra_headers_layer()
                    .map_err(|error| Problem::new("the impersonated user", error))?,
            )
            .service_fn(move |mut request: Request<B>| {
                let (credentials, send) = (Arc::clone(&credentials), send.clone());
                async move {
                    let header = credentials.lock().await.current().await?;
                    request
                        .headers_mut()
                        .extend(header.map(|value| (AUTHORIZATION, value)));
                    send(request).await
                }
            });
        Ok(BoxCloneSyncService::new(service))
    }

    async fn current(&mut self) -> Result<Option<HeaderValue>, BoxError> {
        if let Some(content) = self
            .file
            .as_deref()
            .filter(|file| file.is_file())
            .and_then(|file| documents::load(file).ok())
            && let Ok(Some(header)) = bearer(&String::from_utf8_lossy(&content))
        {
            self.header = Some(header);
        }
        if let Some((plugin, expiry)) = &mut self.plugin
            && expiry.duration_since(Timestamp::now()) < MARGIN
        {
            let plugin = plugin.clone();
            let issued =
                tokio::task::spawn_blocking(move || credential_plugin::run(&plugin)).await??;
            self.header = bearer(&issued.token.unwrap_or_default())?;
            *expiry = issued.expiration_timestamp.unwrap_or(Timestamp::MAX);
        }
        Ok(self.header.clone())
    }
}

fn bearer(token: &str) -> Result<Option<HeaderValue>, Problem> {
    let token = token.trim_start_matches('\u{feff}').trim();
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| {
        Problem::new(
            "the token",
            "it contains a line break or a control character",
        )
        .with_remedy("write it in one line")
    })?;
    value.set_sensitive(true);
    Ok((!token.is_empty()).then_some(value))
}

fn failed_provider() -> Problem {
    Problem::new("auth-provider", "it supplies no token")
        .with_remedy("run any command of kubectl first, or use a credential plugin")
}
