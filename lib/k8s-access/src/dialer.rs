//! Opens streams to the API server: TCP, a proxy if there is one, and TLS.

use std::sync::Arc;
use std::time::Duration;

use base::error_chain;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper::http::uri::Scheme;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::TokioIo;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tower::{BoxError, ServiceExt, service_fn};

use super::config::Config;
use super::link::{Dial, Link, Protocol, Stream};
use super::proxy::{Proxy, ProxyProtocol, host, port};
use super::trust;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ALPN_HTTP2: &[u8] = b"h2";
const ALPN_HTTP1: &[u8] = b"http/1.1";

/// Returns the function that opens streams to the server of `config`. TLS is only set up if it is
/// used, because that needs certificate authorities.
pub fn new(config: &Config, proxy: Option<Proxy>) -> Result<Dial, BoxError> {
    offering(&[ALPN_HTTP2, ALPN_HTTP1], config, proxy)
}

/// Like [`new`], but never negotiates HTTP/2.
pub(super) fn http1(config: &Config, proxy: Option<Proxy>) -> Result<Dial, BoxError> {
    offering(&[ALPN_HTTP1], config, proxy)
}

/// Like [`new`], but offers the given ALPN `protocols` in the TLS handshake.
fn offering(protocols: &[&[u8]], config: &Config, proxy: Option<Proxy>) -> Result<Dial, BoxError> {
    let url = &config.url;
    let server_tls = if url.scheme() == Some(&Scheme::HTTPS) {
        let name = config.tls_server_name.as_deref().unwrap_or(host(url));
        Some(Tls::new(config, name, protocols)?)
    } else {
        None
    };
    let proxy_tls = match &proxy {
        Some(proxy) if proxy.protocol == ProxyProtocol::Https => {
            Some(Tls::new(config, host(&proxy.address), &[ALPN_HTTP1])?)
        }
        _ => None,
    };
    let dialer = Arc::new(Dialer {
        server: format!("http://{}:{}", url.host().unwrap_or_default(), port(url)).parse()?,
        server_tls,
        proxy,
        proxy_tls,
    });
    Ok(Box::new(move || Box::pin(Arc::clone(&dialer).dial())))
}

struct Dialer {
    /// Host and port of the server. The scheme is always `http`, because hyper's TCP connector
    /// accepts no other.
    server: Uri,
    server_tls: Option<Tls>,
    proxy: Option<Proxy>,
    proxy_tls: Option<Tls>,
}

impl Dialer {
    async fn dial(self: Arc<Self>) -> Result<Link, BoxError> {
        let link = match &self.proxy {
            Some(proxy) => self.connect_through(proxy).await.map_err(|error| {
                let address = proxy.address.authority().map_or("", |name| name.as_str());
                format!("proxy {address}: {}", error_chain(&*error))
            })?,
            None => Link::new(connect(&self.server).await?, Protocol::Http1),
        };
        match &self.server_tls {
            Some(tls) => tls.handshake(link.stream).await,
            None => Ok(link),
        }
    }

    /// Opens a stream to the server through a proxy. TLS with the server is left to the caller.
    async fn connect_through(&self, proxy: &Proxy) -> Result<Link, BoxError> {
        let mut stream = connect(&proxy.address).await?;
        if let Some(tls) = &self.proxy_tls {
            stream = tls.handshake(stream).await?.stream;
        }
        // An HTTP proxy forwards plain requests itself. Everything else needs a tunnel.
        if proxy.protocol != ProxyProtocol::Socks5 && self.server_tls.is_none() {
            let protocol = Protocol::Http1Proxy(proxy.authorization());
            return Ok(Link::new(stream, protocol));
        }
        let stream = tunnel(proxy, stream, self.server.clone()).await?;
        Ok(Link::new(stream.into_inner(), Protocol::Http1))
    }
}

/// Asks the proxy at the other end of `stream` to connect it to `server`.
fn tunnel(
    proxy: &Proxy,
    stream: Box<dyn Stream>,
    server: Uri,
) -> BoxFuture<'static, Result<TokioIo<Box<dyn Stream>>, BoxError>> {
    // hyper's proxy clients expect a connector to open the connection. Give them one that returns
    // the already open stream, once.
    let mut stream = Some(TokioIo::new(stream));
    let connected = service_fn(move |_: Uri| {
        std::future::ready(stream.take().ok_or("the connection is in use"))
    });
    if proxy.protocol == ProxyProtocol::Socks5 {
        let mut socks = SocksV5::new(proxy.address.clone(), connected);
        if let Some(credentials) = proxy.credentials.clone() {
            socks = socks.with_auth(credentials.user, credentials.password);
        }
        Box::pin(socks.oneshot(server).err_into())
    } else {
        let mut tunnel = Tunnel::new(proxy.address.clone(), connected);
        if let Some(value) = proxy.authorization() {
            tunnel = tunnel.with_auth(value);
        }
        Box::pin(tunnel.oneshot(server).err_into())
    }
}

async fn connect(address: &Uri) -> Result<Box<dyn Stream>, BoxError> {
    let mut connector = HttpConnector::new();
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.set_nodelay(true);
    let stream = connector.oneshot(address.clone()).await?;
    Ok(Box::new(stream.into_inner()))
}

struct Tls {
    connector: TlsConnector,
    name: ServerName<'static>,
}

impl Tls {
    /// As in client-go, an HTTPS proxy is verified with the certificate authorities of the cluster,
    /// too.
    fn new(config: &Config, name: &str, protocols: &[&[u8]]) -> Result<Self, BoxError> {
        let mut settings = trust::client_config(&config.trust)?;
        settings.client_auth_cert_resolver = Arc::new(config.certificate.clone());
        // A resumed session would keep the client certificate of its first handshake.
        settings.resumption = Resumption::disabled();
        settings.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Ok(Self {
            connector: Arc::new(settings).into(),
            name: ServerName::try_from(name.to_owned())
                .map_err(|_| format!("\"{name}\" is not a valid server name"))?,
        })
    }

    async fn handshake(&self, stream: Box<dyn Stream>) -> Result<Link, BoxError> {
        let stream = self.connector.connect(self.name.clone(), stream).await?;
        let (_, session) = stream.get_ref();
        let protocol = if session.alpn_protocol() == Some(ALPN_HTTP2) {
            Protocol::Http2
        } else {
            Protocol::Http1
        };
        Ok(Link::new(Box::new(stream), protocol))
    }
}
