//! Adds the server's URL and the user's credentials to requests.

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, StatusCode, Uri};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, service_fn};

use crate::credentials::Credentials;

/// Sends requests whose URI is a path, with the server's address and the user's credentials.
pub type Sender = BoxCloneSyncService<Request<Full<Bytes>>, Response<Incoming>, BoxError>;

/// Builds the [`Sender`] that completes each request and passes it to `send`. After a response with
/// status 401, the next request gets new credentials from the issuer.
pub fn sender<F>(
    server: Uri,
    credentials: Credentials,
    send: impl Fn(Request<Full<Bytes>>) -> F + Clone + Send + Sync + 'static,
) -> Sender
where
    F: Future<Output = Result<Response<Incoming>, BoxError>> + Send + 'static,
{
    BoxCloneSyncService::new(service_fn(move |mut request: Request<Full<Bytes>>| {
        let uri = join(&server, request.uri());
        let credentials = credentials.clone();
        let send = send.clone();
        async move {
            *request.uri_mut() = uri?;
            let presentation = credentials.refresh().await?;
            request.headers_mut().extend(presentation.headers);
            let response = send(request).await?;
            if response.status() == StatusCode::UNAUTHORIZED {
                presentation.rejection.record();
            }
            Ok(response)
        }
    }))
}

/// Appends a request's path and query to the server's URL. A gateway's URL can have a path of its
/// own.
fn join(server: &Uri, request: &Uri) -> Result<Uri, BoxError> {
    let prefix = server.path().trim_end_matches('/');
    let target = request.path_and_query().map_or("/", |path| path.as_str());
    let mut parts = server.clone().into_parts();
    parts.path_and_query = Some(format!("{prefix}{target}").parse()?);
    Ok(Uri::from_parts(parts)?)
}

#[cfg(test)]
mod tests {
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
}
