//! The server's URL, how to verify it, and the user. Loaded from a kubeconfig or a pod's service
//! account.

use std::path::Path;
use std::{env, fs};

use base::Problem;
use hyper::Uri;

use crate::certificate::ClientCertificate;
use crate::kubeconfig::User;
use crate::trust::Trust;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const DEFAULT_NAMESPACE: &str = "default";

/// How to reach an API server.
#[derive(Clone, Debug)]
pub struct Config {
    /// The server's URL. If it has a path, that path is prepended to every request.
    pub url: Uri,
    /// The namespace of the context or of the pod.
    pub namespace: String,
    pub trust: Trust,
    /// The name to expect in the server's certificate, if it differs from the URL's host.
    pub tls_server_name: Option<String>,
    /// Overrides the proxy environment variables.
    pub proxy_url: Option<String>,
    pub disable_compression: bool,
    pub user: User,
    /// The client certificate. Empty until [`crate::Credentials`] loads it from `user`.
    pub certificate: ClientCertificate,
}

impl Config {
    /// Settings for anonymous access to `url`.
    pub fn new(url: Uri) -> Self {
        Self {
            url,
            namespace: DEFAULT_NAMESPACE.to_owned(),
            trust: Trust::System,
            tls_server_name: None,
            proxy_url: None,
            disable_compression: false,
            user: User::default(),
            certificate: ClientCertificate::default(),
        }
    }

    /// Removes all credentials, and keeps only the settings for impersonation. client-go reads no
    /// credentials for a server without TLS.
    pub fn remove_credentials(&mut self) {
        let user = std::mem::take(&mut self.user);
        self.user = User {
            impersonate: user.impersonate,
            impersonate_uid: user.impersonate_uid,
            impersonate_groups: user.impersonate_groups,
            impersonate_extra: user.impersonate_extra,
            ..User::default()
        };
    }

    /// The settings that the kubelet gives to a pod.
    ///
    /// # Errors
    /// If this process is not running in a pod, or the pod has no service account.
    pub fn in_cluster() -> Result<Self, Problem> {
        let variable = |name: &str| env::var(name).map_err(|error| Problem::new(name, error));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let mut config = Self::new(service_url(&host, &port)?);
        let directory = Path::new(SERVICE_ACCOUNT);
        let namespace = directory.join("namespace");
        config.namespace = fs::read_to_string(&namespace)
            .map_err(|error| Problem::new(namespace.display(), error))?;
        config.trust = Trust::File(directory.join("ca.crt"));
        config.user.token_file = Some(format!("{SERVICE_ACCOUNT}/token"));
        Ok(config)
    }
}

/// The URL of the Service `default/kubernetes`. The default port is omitted.
fn service_url(host: &str, port: &str) -> Result<Uri, Problem> {
    let mut url = if host.contains(':') && !host.starts_with('[') {
        format!("https://[{host}]")
    } else {
        format!("https://{host}")
    };
    let port: u16 = port
        .parse()
        .map_err(|_| Problem::new("KUBERNETES_SERVICE_PORT", format!("{port:?} is not a port")))?;
    if port != 443 {
        url = format!("{url}:{port}");
    }
    url.parse()
        .map_err(|_| Problem::new("KUBERNETES_SERVICE_HOST", format!("{host:?} is not a host")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_of_the_service_has_brackets_and_no_default_port() {
        let url = |host, port| service_url(host, port).map(|url| url.to_string());
        assert_eq!(url("10.96.0.1", "443").unwrap(), "https://10.96.0.1/");
        assert_eq!(url("fd00::1", "6443").unwrap(), "https://[fd00::1]:6443/");
        assert_eq!(url("api.test", "6443").unwrap(), "https://api.test:6443/");
        assert!(url("a b", "443").is_err());
        assert!(url("api.test", "https").is_err());
    }
}
