//! Reads the address of the API server and the credentials from `kubeconfig`, or from the pod's service account. `api_servers` replaces
//! the address.

use std::io::ErrorKind;
use std::path::Path;

use cni::files;
use hyper::Uri;
use k8s_access::kubeconfig::{self, Kubeconfig};
use k8s_access::proxy::{Proxy, host, port};
use k8s_access::{Credentials, dialer};
use node_api::config::Config;
use node_api::host::access;
use node_api::{Problem, error_chain};

use super::endpoints::Endpoints;
use super::servers::{Server, Servers, Target};
use super::transport::Transport;

const KEY: &str = "\"kubeconfig\"";

/// The servers that a client may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failover {
    Configured,
    /// Also the endpoints of `default/kubernetes`.
    Endpoints,
    /// Also the ClusterIP of that Service, although `api_servers` is set.
    EndpointsAndClusterIp,
}

/// The way to the API servers.
pub(super) struct Access {
    pub transport: Transport,
    /// The URL of the first server.
    pub server: String,
    /// Host and port of each configured server.
    pub hosts: Vec<(String, u16)>,
    /// If they may be used, and the credentials are for the API servers themselves.
    pub endpoints: Option<Endpoints>,
}

pub(super) fn load(keys: &Config, failover: Failover) -> Result<Access, Problem> {
    let Some(path) = keys.kubeconfig.as_deref() else {
        let config = k8s_access::Config::in_cluster().map_err(|problem| {
            Problem::new("service account", problem)
                .with_remedy("run in a pod with a service account, or set \"kubeconfig\"")
        })?;
        return access_by(config, keys, failover);
    };
    let file = read(path)?;
    let unreadable = file
        .named_files()
        .try_for_each(|path| access::check_readable(KEY, path))
        .err();
    k8s_access::Config::from_kubeconfig(&file)
        .and_then(|config| access_by(config, keys, failover))
        .map_err(|problem| unreadable.unwrap_or(problem))
}

/// Checks a kubeconfig for `heddle config check`, without contact to the server or to an exec plugin.
///
/// # Errors
/// If it is malformed or names no server, or if it or a file that it names is too large.
pub fn check_kubeconfig(path: &Path) -> Result<(), Problem> {
    if read(path)?.has_server() {
        return Ok(());
    }
    let cause = format!("{} has no current context with a server", path.display());
    Err(Problem::new(KEY, cause).with_remedy("select one with `kubectl config use-context`"))
}

/// A FIFO would block the daemon, so the files are tested first. Other errors are reported when a file is needed.
fn read(path: &Path) -> Result<Kubeconfig, Problem> {
    let test = |path: &Path| match files::read(path) {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::FileTooLarge | ErrorKind::InvalidInput
            ) =>
        {
            Err(Problem::new(
                KEY,
                format!("cannot read {}: {error}", path.display()),
            ))
        }
        _ => Ok(()),
    };
    test(path)?;
    let file = kubeconfig::read(path).map_err(|problem| Problem::new(KEY, problem))?;
    file.named_files().try_for_each(test)?;
    Ok(file)
}

fn access_by(
    mut config: k8s_access::Config,
    keys: &Config,
    failover: Failover,
) -> Result<Access, Problem> {
    let named_server = config.url.clone();
    let cluster_ip = keys.kubeconfig.is_none().then(|| config.url.clone());
    let mut urls: Vec<Uri> = keys
        .api_servers
        .iter()
        .filter_map(|url| url.parse().ok())
        .collect();
    match urls.first() {
        Some(first) => config.url = first.clone(),
        None => urls.push(config.url.clone()),
    }
    let credentials = credentials(&mut config, &urls, keys, named_server)?;
    let url = &config.url;
    if !matches!(url.scheme_str(), Some("http" | "https")) {
        return Err(
            Problem::new(KEY, format!("the server \"{url}\" is not an HTTP URL"))
                .with_remedy("use https://HOST:PORT"),
        );
    }
    let proxy_for = |url: &Uri| {
        Proxy::choose(url, config.proxy_url.as_deref(), |name| {
            std::env::var(name).ok()
        })
    };
    let dial_to = |url: &Uri| {
        let mut config = config.clone();
        config.url = url.clone();
        dialer::new(&config, proxy_for(url)?).map_err(|error| invalid(&*error))
    };
    let server_at = |url: &Uri| Ok(Server::new(url.clone(), dial_to(url)?));
    // Plain HTTP or a path means a gateway, such as `kubectl proxy` or Rancher.
    let uses_endpoints =
        failover != Failover::Configured && url.scheme_str() == Some("https") && url.path() == "/";
    let servers = if uses_endpoints && keys.api_servers.is_empty() && keys.kubeconfig.is_none() {
        Some(Servers::new(Vec::new(), Some(server_at(url)?)))
    } else if uses_endpoints || urls.len() > 1 {
        let last_resort =
            cluster_ip.filter(|_| uses_endpoints && failover == Failover::EndpointsAndClusterIp);
        Some(Servers::new(
            urls.iter().map(server_at).collect::<Result<_, Problem>>()?,
            last_resort.as_ref().map(server_at).transpose()?,
        ))
    } else {
        None
    };
    let target = match &servers {
        Some(servers) => Target::Several(servers.clone()),
        None => Target::One(dial_to(url)?),
    };
    let proxy = proxy_for(url)?;
    Ok(Access {
        server: url.to_string(),
        hosts: urls
            .iter()
            .map(|url| (host(url).to_owned(), port(url)))
            .collect(),
        endpoints: servers.filter(|_| uses_endpoints).map(|servers| Endpoints {
            servers,
            config: config.clone(),
            proxy,
        }),
        transport: Transport::new(&config, credentials, target),
    })
}

/// `named_server` is that of the kubeconfig, which `urls` may have replaced.
fn credentials(
    config: &mut k8s_access::Config,
    urls: &[Uri],
    keys: &Config,
    named_server: Uri,
) -> Result<Credentials, Problem> {
    if urls.iter().all(|url| url.scheme_str() != Some("https")) {
        tracing::info!("the API server is reached without TLS, so it gets no credentials");
        config.remove_credentials();
        return Credentials::load(config);
    }
    match &keys.kubeconfig {
        Some(path) => Credentials::following(config, path, named_server),
        None => Credentials::load(config),
    }
}

fn invalid(error: &dyn std::error::Error) -> Problem {
    Problem::new(KEY, error_chain(error))
}
