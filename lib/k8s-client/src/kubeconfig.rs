//! Reads the address of the API server and the credentials from `kubeconfig`, or from the pod's
//! service account. `api_servers` replaces the address.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use cni::files;
use hyper::Uri;
use k8s_access::kubeconfig::{self, Kubeconfig};
use k8s_access::link::Dial;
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
    /// Only the servers in `api_servers` or, if that is empty, the server from the kubeconfig or
    /// service account.
    Configured,
    /// Also the endpoints of `default/kubernetes`.
    Endpoints,
    /// Also that Service's ClusterIP, even if `api_servers` is set.
    EndpointsAndClusterIp,
}

/// Everything needed to reach the API servers.
pub(super) struct Access {
    pub transport: Transport,
    /// The URL of the first server.
    pub server: String,
    /// Host and port of each configured server.
    pub hosts: Vec<(String, u16)>,
    /// Set if the endpoints may be used, and the credentials are for the API servers themselves.
    pub endpoints: Option<Endpoints>,
}

/// Sets up API server access from the daemon's settings (`keys`), without contacting a server.
pub(super) fn load(keys: &Config, failover: Failover) -> Result<Access, Problem> {
    let Some(path) = keys.kubeconfig.as_deref() else {
        let config = k8s_access::Config::in_cluster().map_err(|problem| {
            Problem::new("service account", problem)
                .with_remedy("run in a pod with a service account, or set \"kubeconfig\"")
        })?;
        return access_by(config, keys, failover);
    };
    let file = read(path)?;
    // If loading fails, a file that the daemon has no permission to read is the more helpful
    // explanation.
    let unreadable = file
        .named_files()
        .try_for_each(|path| access::check_readable(KEY, path))
        .err();
    file.select()
        .and_then(|config| access_by(config, keys, failover))
        .map_err(|problem| unreadable.unwrap_or(problem))
}

/// Checks a kubeconfig for `heddle config check`, without contacting the server or running an exec
/// plugin.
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

/// Reads a kubeconfig, rejecting it if it or any file it names is a special file or too large.
fn read(path: &Path) -> Result<Kubeconfig, Problem> {
    reject_special_or_large(path)?;
    let file = kubeconfig::read(path).map_err(|problem| Problem::new(KEY, problem))?;
    file.named_files().try_for_each(reject_special_or_large)?;
    Ok(file)
}

/// A FIFO would block the daemon. Other errors are reported when the file is needed.
fn reject_special_or_large(path: &Path) -> Result<(), Problem> {
    if let Err(error) = files::read(path)
        && matches!(
            error.kind(),
            ErrorKind::FileTooLarge | ErrorKind::InvalidInput
        )
    {
        let cause = format!("cannot read {}: {error}", path.display());
        return Err(Problem::new(KEY, cause));
    }
    Ok(())
}

/// Combines `config`, from the kubeconfig or the service account, with the daemon's settings,
/// `keys`.
fn access_by(
    mut config: k8s_access::Config,
    keys: &Config,
    failover: Failover,
) -> Result<Access, Problem> {
    // Without a kubeconfig, this is the ClusterIP of `default/kubernetes`.
    let named_server = config.url.clone();
    let mut urls = Vec::new();
    for text in &keys.api_servers {
        let url = text.parse::<Uri>().map_err(|error| {
            Problem::new("\"api_servers\"", format!("{text:?} is not a URL: {error}"))
        })?;
        urls.push(url);
    }
    match urls.first() {
        Some(first) => config.url = first.clone(),
        None => urls.push(config.url.clone()),
    }
    let credentials = load_credentials(&mut config, &urls, keys, named_server.clone())?;
    let url = &config.url;
    if !matches!(url.scheme_str(), Some("http" | "https")) {
        return Err(
            Problem::new(KEY, format!("the server \"{url}\" is not an HTTP URL"))
                .with_remedy("use https://HOST:PORT"),
        );
    }
    // Plain HTTP or a path means a gateway, such as `kubectl proxy` or Rancher. The endpoints are
    // not used then, because the credentials are for the gateway.
    let is_gateway = url.scheme_str() != Some("https") || url.path() != "/";
    let failover = if is_gateway {
        Failover::Configured
    } else {
        failover
    };
    let servers = failover_servers(&config, keys, &urls, &named_server, failover)?;
    let target = match &servers {
        Some(servers) => Target::Several(servers.clone()),
        None => Target::One(dial_to(&config, url)?),
    };
    let proxy = proxy_for(&config, url)?;
    let endpoints = match servers {
        Some(servers) if failover != Failover::Configured => Some(Endpoints {
            servers,
            config: config.clone(),
            proxy,
        }),
        _ => None,
    };
    Ok(Access {
        server: url.to_string(),
        hosts: urls
            .iter()
            .map(|url| (host(url).to_owned(), port(url)))
            .collect(),
        endpoints,
        transport: Transport::new(&config, credentials, target),
    })
}

/// The servers among which the client chooses; `None` if there is only one, and no endpoints will
/// be added.
///
/// `urls` are the configured servers. `named_server` is the kubeconfig's server or, in a pod, the
/// ClusterIP.
fn failover_servers(
    config: &k8s_access::Config,
    keys: &Config,
    urls: &[Uri],
    named_server: &Uri,
    failover: Failover,
) -> Result<Option<Arc<Servers>>, Problem> {
    let uses_endpoints = failover != Failover::Configured;
    if !uses_endpoints && urls.len() == 1 {
        return Ok(None);
    }
    let server_at = |url: &Uri| dial_to(config, url).map(|dial| Server::new(url.clone(), dial));
    // Without a kubeconfig, `named_server` comes from the pod's environment, which means it is the
    // ClusterIP.
    let knows_cluster_ip = keys.kubeconfig.is_none();
    if knows_cluster_ip && keys.api_servers.is_empty() {
        // The only URL is the ClusterIP. We switch away from it as soon as an endpoint is known.
        return Ok(Some(Servers::new(
            Vec::new(),
            Some(server_at(named_server)?),
        )));
    }
    let configured = urls.iter().map(server_at).collect::<Result<_, Problem>>()?;
    let last_resort = if knows_cluster_ip && failover == Failover::EndpointsAndClusterIp {
        Some(server_at(named_server)?)
    } else {
        None
    };
    Ok(Some(Servers::new(configured, last_resort)))
}

/// Builds a dialer for `url` with `config`'s TLS settings and client certificate.
fn dial_to(config: &k8s_access::Config, url: &Uri) -> Result<Dial, Problem> {
    let proxy = proxy_for(config, url)?;
    let mut config = config.clone();
    config.url = url.clone();
    dialer::new(&config, proxy).map_err(|error| invalid(&*error))
}

/// The proxy for a server. A variable that is not UTF-8 counts as unset.
fn proxy_for(config: &k8s_access::Config, url: &Uri) -> Result<Option<Proxy>, Problem> {
    let variable = |name: &str| std::env::var(name).ok();
    Proxy::choose(url, config.proxy_url.as_deref(), variable)
}

/// Loads the credentials, or removes them from `config` if none of the servers in `urls` has TLS.
/// `named_server` is the kubeconfig's server, which `urls` may have overridden.
fn load_credentials(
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
