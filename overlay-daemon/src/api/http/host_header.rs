//! Validates the `Host` header.

use std::net::{IpAddr, SocketAddr};

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};

/// Rejects requests whose `Host` header could be the domain of a web page that resolves to this
/// host (DNS rebinding).
pub(super) fn for_this_host(routes: Router) -> Router {
    routes.layer(from_fn(check_host))
}

async fn check_host(request: Request, next: Next) -> Response {
    if is_this_host(request.headers()) {
        next.run(request).await
    } else {
        (
            StatusCode::MISDIRECTED_REQUEST,
            "use an IP address of this host or \"localhost\" as its name\n",
        )
            .into_response()
    }
}

/// Whether `Host` is an IP address, `localhost`, or `heddle`, as in the manual's curl example. A
/// missing header is accepted, because browsers always send one.
fn is_this_host(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(header::HOST) else {
        return true;
    };
    let Ok(host) = host.to_str() else {
        // All accepted names are ASCII.
        return false;
    };
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()))
        .map_or(host, |(name, _)| name);
    let bare = name.trim_start_matches('[').trim_end_matches(']');
    bare.parse::<IpAddr>().is_ok()
        || host.parse::<SocketAddr>().is_ok()
        || ["localhost", "heddle"].contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_names_are_rejected() {
        let of = |host: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, host.parse().unwrap());
            is_this_host(&headers)
        };
        for good in [
            "localhost",
            "localhost:9946",
            "127.0.0.1:9946",
            "10.0.0.7",
            "[::1]:9946",
            "[::1]",
            "heddle",
        ] {
            assert!(of(good), "{good}");
        }
        for bad in [
            "",
            "evil.example",
            "evil.example:9946",
            "127.0.0.1.evil.example",
            "localhost.evil.example:9946",
            "localhost@evil.example",
        ] {
            assert!(!of(bad), "{bad}");
        }
        assert!(is_this_host(&HeaderMap::new()));
    }
}
