//! The client of `kubectl heddle`. It finds the kubeconfig as kubectl does, and reaches the server
//! in the same way as the daemon.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use base::Problem;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response};
use tower::BoxError;

use super::config::Config;
use super::credentials::Credentials;
use super::dialer;
use super::kubeconfig::{self, SUBJECT, invalid};
use super::link::{Dial, send_http1};
use super::proxy::Proxy;
use super::sender::{Sender, sender};

/// Opens an HTTP/1.1 connection for each request, so that any of them can become a WebSocket.
#[derive(Clone, Debug)]
pub struct Client {
    pub sender: Sender,
    /// The namespace of the context.
    pub namespace: String,
}

/// The kubectl options that select the cluster and the user.
#[derive(Clone, Debug, Default)]
pub struct Login {
    /// Overrides `KUBECONFIG` and `~/.kube/config`.
    pub kubeconfig: Option<PathBuf>,
    /// Overrides the current context.
    pub context: Option<String>,
    pub impersonate: Option<String>,
}

impl Login {
    /// Builds a client for the selected user, without sending a request.
    ///
    /// # Errors
    /// If there is no valid kubeconfig, or its credential plugin fails.
    pub async fn client(&self) -> Result<Client, Problem> {
        let mut config = self.config(env::var_os("KUBECONFIG"))?;
        if let Some(user) = &self.impersonate {
            config.user.impersonate = Some(user.clone());
        }
        if config.url.scheme_str() != Some("https") {
            config.remove_credentials();
        }
        let credentials = Credentials::of_command(&config)?;
        // Run a credential plugin before the first request, so that its failure is reported as
        // such.
        credentials.refresh().await?;
        let variable = |name: &str| env::var(name).ok();
        let proxy = Proxy::choose(&config.url, config.proxy_url.as_deref(), variable)?;
        let dial = Arc::new(dialer::http1(&config, proxy).map_err(|error| invalid(&*error))?);
        let send = move |request| send(Arc::clone(&dial), request);
        Ok(Client {
            sender: sender(config.url, credentials, send),
            namespace: config.namespace,
        })
    }

    /// The settings of the context. `list` is the value of `KUBECONFIG`.
    fn config(&self, list: Option<OsString>) -> Result<Config, Problem> {
        let paths = self.paths(list);
        if paths.is_empty() {
            // Outside of a pod, the missing kubeconfig is the problem to report, not the missing
            // service account.
            return Config::in_cluster().map_err(|_| {
                Problem::new(SUBJECT, "there is no such file")
                    .with_remedy("use --kubeconfig, KUBECONFIG or ~/.kube/config")
            });
        }
        let files = paths.iter().map(|path| kubeconfig::read(path));
        let mut merged = kubeconfig::merge(files.collect::<Result<_, _>>()?);
        merged.current_context = self.context.clone().or(merged.current_context);
        if !merged.has_current_context() {
            return Err(merged
                .missing_context()
                .with_remedy("use --context with one of `kubectl config get-contexts`"));
        }
        merged.select()
    }

    /// The kubeconfigs to merge: `--kubeconfig` if given, otherwise the files in `list`
    /// (`KUBECONFIG`), otherwise `~/.kube/config`. In the last two cases, missing files are
    /// skipped.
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

async fn send(
    dial: Arc<Dial>,
    request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>, BoxError> {
    send_http1(dial().await?, request).await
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

    #[test]
    fn files_of_the_list_are_merged_and_options_override_them() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["clusters", "missing", "contexts"].map(|name| directory.path().join(name));
        fs::write(&paths[0], CLUSTERS).unwrap();
        fs::write(&paths[2], CONTEXTS).unwrap();
        let list = || env::join_paths(&paths).ok();
        let mut login = Login::default();

        let config = login.config(list()).unwrap();
        assert_eq!(config.url, "https://a.example");
        assert_eq!(config.namespace, "shop");
        assert_eq!(config.proxy_url, None);

        login.context = Some("b".into());
        let config = login.config(list()).unwrap();
        assert_eq!(config.url, "https://b.example");
        assert_eq!(config.proxy_url.unwrap(), "socks5://proxy.example");

        login.context = Some("c".into());
        let problem = login.config(list()).unwrap_err().to_string();
        assert!(problem.contains("no context \"c\""), "{problem}");

        login.kubeconfig = Some(paths[1].clone());
        let problem = login.config(list()).unwrap_err().to_string();
        assert!(problem.contains("missing"), "{problem}");
    }
}
