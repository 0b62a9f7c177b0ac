//! The client of `kubectl heddle`. It finds the kubeconfig as kubectl does, and reaches the server in the same way as the daemon.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use base::Problem;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use kube::client::Body;
use kube::config::AuthInfo;
use tower::BoxError;

use super::credentials::Credentials;
use super::dialer;
use super::kubeconfig::{self, invalid};
use super::link::{Dial, send_http1};
use super::proxy::Proxy;

const SUBJECT: &str = "kubeconfig";

/// The options of kubectl that select the cluster and the user.
#[derive(Clone, Debug, Default)]
pub struct Login {
    /// Replaces `KUBECONFIG` and `~/.kube/config`.
    pub kubeconfig: Option<PathBuf>,
    /// Replaces the current context.
    pub context: Option<String>,
    /// The user to impersonate.
    pub impersonate: Option<String>,
}

impl Login {
    /// A client that opens an HTTP/1.1 connection for each request, so that any of them can become a WebSocket.
    ///
    /// # Errors
    /// If there is no valid kubeconfig, or its credential plugin fails.
    pub async fn client(&self) -> Result<kube::Client, Problem> {
        let (mut config, proxy_url) = self.config(env::var_os("KUBECONFIG")).await?;
        if let Some(user) = &self.impersonate {
            config.auth_info.impersonate = Some(user.clone());
        }
        if config.cluster_url.scheme_str() != Some("https") {
            // kubectl sends no credentials without TLS.
            let user = config.auth_info;
            config.auth_info = AuthInfo {
                impersonate: user.impersonate,
                impersonate_groups: user.impersonate_groups,
                ..AuthInfo::default()
            };
        }
        let credentials = Credentials::take(&mut config.auth_info)?;
        let variable = |name: &str| env::var(name).ok();
        let proxy = Proxy::choose(&config.cluster_url, proxy_url.as_deref(), variable)?;
        let dial = Arc::new(dialer::http1(&config, proxy).map_err(|error| invalid(&*error))?);
        let service =
            credentials.sender(&config, move |request| send(Arc::clone(&dial), request))?;
        Ok(kube::Client::new(service, config.default_namespace))
    }

    /// The settings of the context, and its `proxy-url`. `list` is the value of `KUBECONFIG`.
    async fn config(
        &self,
        list: Option<OsString>,
    ) -> Result<(kube::Config, Option<String>), Problem> {
        let paths = self.paths(list);
        if paths.is_empty() {
            let config = kube::Config::incluster().map_err(|_| {
                Problem::new(SUBJECT, "there is no such file")
                    .with_remedy("use --kubeconfig, KUBECONFIG or ~/.kube/config")
            })?;
            return Ok((config, None));
        }
        let mut merged = kubeconfig::merge(
            paths
                .iter()
                .map(|path| kubeconfig::read(path))
                .collect::<Result<_, _>>()?,
        )?;
        merged.current_context = self.context.clone().or(merged.current_context);
        let name = merged.current_context.as_deref().unwrap_or_default();
        if merged.contexts.iter().all(|context| context.name != name) {
            let cause = match name {
                "" => "there is no current context".to_owned(),
                name => format!("there is no context {name:?}"),
            };
            return Err(Problem::new(SUBJECT, cause)
                .with_remedy("use --context with one of `kubectl config get-contexts`"));
        }
        kubeconfig::select(merged).await
    }

    /// Only the file of `--kubeconfig` must exist.
    fn paths(&self, list: Option<OsString>) -> Vec<PathBuf> {
        if let Some(path) = &self.kubeconfig {
            return vec![path.clone()];
        }
        let paths = match list.filter(|list| !list.is_empty()) {
            Some(list) => env::split_paths(&list).collect(),
            None => Vec::from_iter(env::home_dir().map(|home| home.join(".kube/config"))),
        };
        paths.into_iter().filter(|path| path.exists()).collect()
    }
}

async fn send(dial: Arc<Dial>, request: Request<Body>) -> Result<Response<Incoming>, BoxError> {
    let (head, body) = request.into_parts();
    let body = Full::new(body.collect().await?.to_bytes());
    let link = dial().await?;
    send_http1(link, Request::from_parts(head, body)).await
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const CLUSTERS: &str = "current-context: \"\"\nusers: null\nclusters:\n\
        - {name: a, cluster: {server: 'https://a.example'}}\n\
        - {name: b, cluster: {server: 'https://b.example', proxy-url: 'socks5://proxy.example'}}\n";
    const CONTEXTS: &str = "\u{feff}current-context: a\r\ncontexts:\r\n\
        - {name: a, context: {cluster: a, namespace: shop}}\r\n\
        - {name: b, context: {cluster: b}}\r\n";

    #[tokio::test]
    async fn files_of_the_list_are_merged_and_options_override_them() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["clusters", "missing", "contexts"].map(|name| directory.path().join(name));
        fs::write(&paths[0], CLUSTERS).unwrap();
        fs::write(&paths[2], CONTEXTS).unwrap();
        let list = || env::join_paths(&paths).ok();
        let mut login = Login::default();

        let (config, proxy) = login.config(list()).await.unwrap();
        assert_eq!(config.cluster_url, "https://a.example");
        assert_eq!((config.default_namespace.as_str(), proxy), ("shop", None));

        login.context = Some("b".into());
        let (config, proxy) = login.config(list()).await.unwrap();
        assert_eq!(config.cluster_url, "https://b.example");
        assert_eq!(proxy.unwrap(), "socks5://proxy.example");

        login.context = Some("c".into());
        let problem = login.config(list()).await.unwrap_err().to_string();
        assert!(problem.contains("no context \"c\""), "{problem}");

        login.kubeconfig = Some(paths[1].clone());
        let problem = login.config(list()).await.unwrap_err().to_string();
        assert!(problem.contains("missing"), "{problem}");
    }
}
