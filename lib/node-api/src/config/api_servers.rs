//! Validates the key `api_servers`: each entry is a URL with only a host and a port.

use super::validate::invalid;
use super::{Config, host};
use crate::Problem;

const KEY: &str = "api_servers";
const MAX_SERVERS: usize = 32;
const EXAMPLE: &str = "write each URL as in \"https://192.0.2.1:6443\"";

impl Config {
    pub(super) fn validate_api_servers(&self) -> Result<(), Problem> {
        let count = self.api_servers.len();
        if count > MAX_SERVERS {
            let cause = format!("it has {count} URLs");
            return Err(invalid(KEY, cause, format!("name at most {MAX_SERVERS}")));
        }
        self.api_servers
            .iter()
            .try_for_each(|url| self.validate_api_server(url))
    }

    fn validate_api_server(&self, url: &str) -> Result<(), Problem> {
        if url.contains('@') {
            return Err(invalid(
                KEY,
                "a URL contains credentials",
                "write them in \"kubeconfig\"",
            ));
        }
        let reject = |cause: &str| Err(invalid(KEY, format!("{url:?} {cause}"), EXAMPLE));
        let authority = match url.split_once("://") {
            Some(("http", _)) if self.kubeconfig.is_none() => {
                return reject("would expose the token of the service account");
            }
            Some(("http" | "https", rest)) => rest.strip_suffix('/').unwrap_or(rest),
            _ => return reject("does not start with https://"),
        };
        if authority.contains(['/', '?', '#']) {
            return reject("has more than a host and a port");
        }
        match host::parse(authority) {
            Err(error) => Err(invalid(
                KEY,
                format!("the host in {url:?} {error}"),
                EXAMPLE,
            )),
            Ok(_) if url.parse::<http::Uri>().is_err() => {
                reject("is not a URL; an IPv6 address needs brackets")
            }
            Ok(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::MembershipKind;

    fn validate(urls: &[&str]) -> Result<(), Problem> {
        let config = Config {
            membership: MembershipKind::Kubernetes,
            api_servers: urls.iter().map(ToString::to_string).collect(),
            ..Config::default()
        };
        config.validate_api_servers()
    }

    #[test]
    fn urls_have_only_a_host_and_a_port() {
        validate(&[
            "https://192.0.2.1:6443",
            "https://[2001:db8::1]:6443/",
            "https://api.test",
            "https://localhost:7445",
        ])
        .unwrap();
        for (url, cause) in [
            ("", "does not start with https://"),
            ("192.0.2.1:6443", "does not start with https://"),
            ("http://192.0.2.1", "would expose the token"),
            ("https://", "is empty"),
            ("https://api.test/path", "more than a host"),
            ("https://api.test:65536", "no port"),
            ("https://2001:db8::1", "needs brackets"),
            ("https://a.test,b.test", "comma"),
            ("https://me:secret@api.test", "contains credentials"),
        ] {
            let message = validate(&[url]).unwrap_err().to_string();
            assert!(
                message.contains(cause) && !message.contains("secret"),
                "{url}: {message}"
            );
        }
        assert!(validate(&["https://api.test"; MAX_SERVERS + 1]).is_err());
    }
}
