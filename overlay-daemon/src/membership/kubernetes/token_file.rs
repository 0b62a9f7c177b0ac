//! The `tokenFile` of a kubeconfig. The crate `kube` sends its content unchanged, but a header cannot contain the newline with which such
//! a file usually ends. client-go removes it (`transport/token_source.go`).

use std::fs;
use std::path::Path;

use hyper::Request;
use hyper::header::{AUTHORIZATION, HeaderValue};
use kube::Client;
use kube::client::{Body, ClientBuilder};
use kube::config::AuthInfo;
use tower::util::MapRequestLayer;

/// A client that reads the token for each request, so that it can be rotated. While the file is missing, it uses the last token.
pub(super) fn client(mut config: kube::Config) -> kube::Result<Client> {
    let Some((path, mut last)) = take_token_file(&mut config.auth_info) else {
        return Client::try_from(config);
    };
    let authorize = MapRequestLayer::new(move |mut request: Request<Body>| {
        if let Some(current) = header(path.as_ref()) {
            last = current;
        }
        request.headers_mut().insert(AUTHORIZATION, last.clone());
        request
    });
    Ok(ClientBuilder::try_from(config)?
        .with_layer(&authorize)
        .build())
}

/// Leaves the file to `kube` if the user has other credentials for the header, or if there is an error to report.
fn take_token_file(user: &mut AuthInfo) -> Option<(String, HeaderValue)> {
    let has_others = user.token.is_some()
        || user.username.is_some()
        || user.auth_provider.is_some()
        || user.exec.is_some();
    let first = header(user.token_file.as_deref().filter(|_| !has_others)?.as_ref())?;
    Some((user.token_file.take()?, first))
}

fn header(path: &Path) -> Option<HeaderValue> {
    let token = fs::read_to_string(path).ok()?;
    let token = Some(token.trim()).filter(|token| !token.is_empty())?;
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::future::IntoFuture;

    use axum::Router;
    use hyper::HeaderMap;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn token_is_trimmed_and_can_be_rotated() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let echo = async |headers: HeaderMap| headers[AUTHORIZATION].as_bytes().to_vec();
        tokio::spawn(axum::serve(listener, Router::new().fallback(echo)).into_future());

        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        fs::write(&file, "first\n").unwrap();
        let mut config = kube::Config::new(url.parse().unwrap());
        config.auth_info.token_file = Some(file.display().to_string());
        let client = client(config).unwrap();
        let sent = async || {
            let request = Request::get("/").body(Vec::new()).unwrap();
            client.request_text(request).await.unwrap()
        };
        assert_eq!(sent().await, "Bearer first");
        fs::write(&file, "second\r\n").unwrap();
        assert_eq!(sent().await, "Bearer second");
        fs::remove_file(&file).unwrap();
        assert_eq!(sent().await, "Bearer second");
    }
}
