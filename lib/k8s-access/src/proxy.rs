//! Chooses the proxy as kubectl does: the kubeconfig's `proxy-url` if set, otherwise the
//! environment variables, interpreted as in Go's `httpproxy` package.

use std::net::IpAddr;

use base::Problem;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;
use hyper::header::HeaderValue;
use hyper::http::uri::Scheme;
use ipnetwork::IpNetwork;
use percent_encoding::percent_decode_str;

#[derive(Clone)]
#[allow(missing_debug_implementations, reason = "it contains credentials")]
pub struct Proxy {
    pub(crate) protocol: ProxyProtocol,
    /// `http://HOST:PORT`, whatever the protocol is.
    pub(crate) address: Uri,
    pub(crate) credentials: Option<ProxyCredentials>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProxyProtocol {
    Http,
    Https,
    Socks5,
}

#[derive(Clone)]
pub(super) struct ProxyCredentials {
    pub user: String,
    pub password: String,
}

/// An environment variable that is set.
struct Variable {
    name: String,
    value: String,
}

impl Variable {
    /// Looks up `name`, and then its lower-case form. An empty value counts as unset.
    fn find(name: &str, read: &impl Fn(&str) -> Option<String>) -> Option<Self> {
        for name in [name.to_owned(), name.to_lowercase()] {
            if let Some(value) = read(&name)
                && !value.is_empty()
            {
                return Some(Self { name, value });
            }
        }
        None
    }
}

impl Proxy {
    /// The proxy for `server`. `variable` reads the environment.
    pub fn choose(
        server: &Uri,
        proxy_url: Option<&str>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, Problem> {
        if let Some(url) = proxy_url.filter(|url| !url.is_empty()) {
            return Self::parse("\"proxy-url\" in \"kubeconfig\"", url).map(Some);
        }
        let exceptions = Variable::find("NO_PROXY", &variable)
            .map(|found| found.value)
            .unwrap_or_default();
        let name = if server.scheme() == Some(&Scheme::HTTPS) {
            "HTTPS_PROXY"
        } else {
            "HTTP_PROXY"
        };
        match Variable::find(name, &variable) {
            Some(url) if !is_direct(server, &exceptions) => {
                Self::parse(&url.name, &url.value).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// The `Proxy-Authorization` header value.
    pub fn authorization(&self) -> Option<HeaderValue> {
        let ProxyCredentials { user, password } = self.credentials.as_ref()?;
        let encoded = STANDARD.encode(format!("{user}:{password}"));
        let value = HeaderValue::try_from(format!("Basic {encoded}"));
        debug_assert!(value.is_ok(), "base64 is valid in a header");
        let mut value = value.ok()?;
        value.set_sensitive(true);
        Some(value)
    }

    /// Parses `[SCHEME://][USER[:PASSWORD]@]HOST[:PORT]`. `source` names the setting or the
    /// variable in errors.
    fn parse(source: &str, url: &str) -> Result<Self, Problem> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (user_info, location) = rest.rsplit_once('@').unwrap_or(("", rest));
        // The message omits the password.
        let invalid = || {
            Problem::new(
                source,
                format!("\"{scheme}://{location}\" is not the URL of a proxy"),
            )
            .with_remedy("use http://HOST:PORT, https://HOST:PORT or socks5://HOST:PORT")
        };
        let (protocol, default_port) = match scheme.to_lowercase().as_str() {
            "http" => (ProxyProtocol::Http, 80),
            "https" => (ProxyProtocol::Https, 443),
            "socks5" | "socks5h" => (ProxyProtocol::Socks5, 1080),
            _ => return Err(invalid()),
        };
        let parsed: Uri = format!("http://{location}")
            .parse()
            .map_err(|_| invalid())?;
        let host = parsed
            .host()
            .filter(|host| !host.is_empty())
            .ok_or_else(invalid)?;
        let has_port = parsed
            .authority()
            .is_some_and(|authority| authority != host);
        let port = if has_port {
            parsed.port_u16().ok_or_else(invalid)?
        } else {
            default_port
        };
        let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        Ok(Self {
            protocol,
            address: format!("http://{host}:{port}")
                .parse()
                .map_err(|_| invalid())?,
            credentials: (!user_info.is_empty()).then(|| ProxyCredentials {
                user: decode(user),
                password: decode(password),
            }),
        })
    }
}

/// The host of `url`, without the brackets of an IPv6 address.
pub fn host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// The port in `url`, or its scheme's default port.
pub fn port(url: &Uri) -> u16 {
    let is_https = url.scheme() == Some(&Scheme::HTTPS);
    url.port_u16().unwrap_or(if is_https { 443 } else { 80 })
}

/// Whether `server` is reached without a proxy: it is a loopback address, or matches an entry of
/// `exceptions` (`NO_PROXY`).
fn is_direct(server: &Uri, exceptions: &str) -> bool {
    let name = host(server).to_lowercase();
    // `None` if the host is a name.
    let address = name.parse().ok().map(|ip: IpAddr| ip.to_canonical());
    if name == "localhost" || address.is_some_and(|address| address.is_loopback()) {
        return true;
    }
    exceptions
        .to_lowercase()
        .split(',')
        .any(|entry| matches_exception(entry.trim(), &name, address, port(server)))
}

/// Whether an entry of `NO_PROXY` matches a server. The entry is `*`, a CIDR, or an address or a
/// domain with an optional port.
fn matches_exception(entry: &str, name: &str, address: Option<IpAddr>, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    if let Ok(network) = entry.parse::<IpNetwork>() {
        return address.is_some_and(|address| network.contains(address));
    }
    let (pattern, only_port) = entry.rsplit_once(':').unwrap_or((entry, ""));
    let pattern = pattern.trim_matches(['[', ']']);
    let matches_host = match address {
        Some(address) => pattern.parse() == Ok(address),
        None => matches_domain(name, pattern),
    };
    let matches_port = only_port.is_empty() || only_port.parse() == Ok(port);
    matches_host && matches_port
}

/// `example.com` matches the domain and its subdomains; `.example.com` and `*.example.com` match
/// only the subdomains.
fn matches_domain(name: &str, pattern: &str) -> bool {
    match pattern.strip_prefix("*.").or(pattern.strip_prefix('.')) {
        Some(domain) => name.ends_with(&format!(".{domain}")),
        None => !pattern.is_empty() && (name == pattern || name.ends_with(&format!(".{pattern}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(
        server: &str,
        url: Option<&str>,
        variables: &[(&str, &str)],
    ) -> Result<Option<Proxy>, Problem> {
        Proxy::choose(&server.parse().unwrap(), url, |name| {
            let found = variables.iter().find(|(other, _)| *other == name);
            found.map(|(_, value)| (*value).to_owned())
        })
    }

    fn address(server: &str, url: Option<&str>, variables: &[(&str, &str)]) -> Option<String> {
        let proxy = choose(server, url, variables).unwrap();
        proxy.map(|proxy| proxy.address.authority().unwrap().to_string())
    }

    #[test]
    fn variable_depends_on_the_scheme_and_proxy_url_overrides_it() {
        let both = [("https_proxy", "secure:1"), ("HTTP_PROXY", "http://plain")];
        assert_eq!(address("https://api", None, &both).unwrap(), "secure:1");
        assert_eq!(address("http://api", None, &both).unwrap(), "plain:80");
        assert_eq!(address("http://api", None, &both[..1]), None);
        let none = [("NO_PROXY", "*")];
        let chosen = address("https://localhost", Some("socks5://own"), &none);
        assert_eq!(chosen.unwrap(), "own:1080");
    }

    #[test]
    fn no_proxy_matches_as_in_go() {
        for (server, exceptions, is_direct) in [
            ("localhost:6443", "", true),
            ("127.0.0.2", "", true),
            ("[::1]:6443", "", true),
            ("192.0.2.1", "", false),
            ("192.0.2.1", "a, *", true),
            ("192.0.2.1:6443", "192.0.2.1", true),
            ("192.0.2.1:6443", "192.0.2.1:6443", true),
            ("192.0.2.1", "192.0.2.1:6443", false),
            ("192.0.2.1", "192.0.2.0/24", true),
            ("192.0.3.1", "192.0.2.0/24,.1", false),
            ("[2001:db8::1]", "2001:db8::/32", true),
            ("[2001:db8::1]", "2001:db8::1", true),
            ("[2001:db8::1]", "[2001:db8::1]:443", true),
            ("api.example.com", "EXAMPLE.com", true),
            ("example.com", "example.com:443", true),
            ("example.com", ".example.com", false),
            ("api.example.com", "*.example.com", true),
            ("badexample.com", "example.com,,", false),
        ] {
            let variables = [("HTTPS_PROXY", "proxy:3128"), ("no_proxy", exceptions)];
            let chosen = address(&format!("https://{server}"), None, &variables);
            assert_eq!(chosen.is_none(), is_direct, "{server} with {exceptions}");
        }
    }

    #[test]
    fn credentials_are_decoded_and_never_shown() {
        let proxy = choose("https://api", Some("http://me:p%40ss@proxy:1/"), &[]);
        let header = proxy.unwrap().unwrap().authorization().unwrap();
        assert_eq!(header, "Basic bWU6cEBzcw==");
        for url in ["ftp://me:secret@proxy", "http://me:secret@proxy:port"] {
            let problem = choose("https://api", None, &[("HTTPS_PROXY", url)])
                .err()
                .unwrap();
            assert_eq!(problem.subject, "HTTPS_PROXY");
            assert!(!problem.to_string().contains("secret"), "{problem}");
        }
    }
}
