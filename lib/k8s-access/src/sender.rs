//! Completes requests with the server's URL, the user's credentials, and the headers for impersonation.

use std::sync::Arc;

use base::Problem;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use hyper::{Request, Response, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::sync::Mutex;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, service_fn};

use crate::config::Config;
use crate::credentials::Credentials;
use crate::kubeconfig::User;

/// The characters that a header's name cannot contain (RFC 9110, section 5.6.2), and the percent sign.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Sends requests whose URI is a path, with the server's address and the user's credentials.
pub type Sender = BoxCloneSyncService<Request<Full<Bytes>>, Response<Incoming>, BoxError>;

/// Completes each request, and passes it to `send`.
///
/// # Errors
/// If the impersonated user cannot be written in a header.
pub fn sender<F>(
    config: &Config,
    credentials: Credentials,
    send: impl Fn(Request<Full<Bytes>>) -> F + Clone + Send + Sync + 'static,
) -> Result<Sender, Problem>
where
    F: Future<Output = Result<Response<Incoming>, BoxError>> + Send + 'static,
{
    let headers = impersonation(&config.user)
        .map_err(|error| Problem::new("the impersonated user", error))?;
    let completion = Arc::new(Completion {
        server: config.url.clone(),
        headers,
        credentials: Mutex::new(credentials),
    });
    let service = service_fn(move |mut request: Request<Full<Bytes>>| {
        let completion = Arc::clone(&completion);
        let send = send.clone();
        async move {
            completion.apply(&mut request).await?;
            send(request).await
        }
    });
    Ok(BoxCloneSyncService::new(service))
}

struct Completion {
    server: Uri,
    headers: HeaderMap,
    credentials: Mutex<Credentials>,
}

impl Completion {
    async fn apply(&self, request: &mut Request<Full<Bytes>>) -> Result<(), BoxError> {
        *request.uri_mut() = join(&self.server, request.uri())?;
        request.headers_mut().extend(self.headers.clone());
        let authorization = self.credentials.lock().await.refresh().await?;
        if let Some(value) = authorization {
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        Ok(())
    }
}

/// Appends the path and the query of a request to the server's URL, which has a path if it is that of a gateway.
fn join(server: &Uri, request: &Uri) -> Result<Uri, BoxError> {
    let prefix = server.path().trim_end_matches('/');
    let target = request.path_and_query().map_or("/", |path| path.as_str());
    let mut parts = server.clone().into_parts();
    parts.path_and_query = Some(format!("{prefix}{target}").parse()?);
    Ok(Uri::from_parts(parts)?)
}

fn impersonation(user: &User) -> Result<HeaderMap, hyper::http::Error> {
    let mut headers = HeaderMap::new();
    let mut append = |name: &str, values: &[String]| -> Result<(), hyper::http::Error> {
        for value in values {
            headers.append(HeaderName::try_from(name)?, HeaderValue::try_from(value)?);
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
    fn path_of_the_server_is_a_prefix() {
        let request = Uri::from_static("/api/v1/pods?limit=1");
        for (server, expected) in [
            ("https://a:6443", "https://a:6443/api/v1/pods?limit=1"),
            ("https://a/k8s/c/", "https://a/k8s/c/api/v1/pods?limit=1"),
        ] {
            assert_eq!(join(&Uri::from_static(server), &request).unwrap(), expected);
        }
    }

    #[test]
    fn each_value_of_the_impersonated_user_is_a_header() {
        let user = json!({"as": "bob", "as-uid": "7", "as-groups": ["a", "b"], "as-user-extra": {"acme.test/team": ["x"]}});
        let headers = impersonation(&serde_json::from_value(user).unwrap()).unwrap();
        let values = |name: &str| Vec::from_iter(headers.get_all(name));
        assert_eq!(values("impersonate-user"), ["bob"]);
        assert_eq!(values("impersonate-uid"), ["7"]);
        assert_eq!(values("impersonate-group"), ["a", "b"]);
        assert_eq!(values("impersonate-extra-acme.test%2fteam"), ["x"]);
    }
}
