//! Requests the Services that this node implements.

use std::net::IpAddr;

use hyper::{Method, StatusCode};
use local_node::client;
use netlink::nft;
use node_api::config::{Config, MembershipKind};
use node_api::socket::services::{ServiceNames, ServiceSelection};
use node_api::status::{ListedService, ServicePage};
use node_host::tables::SERVICES_TABLE;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Client(#[from] client::Error),
    #[error("this node does not implement Services: set \"services\" to true")]
    Disabled,
    #[error(
        "this node does not implement Services, which exist only with Kubernetes: `heddle names` shows how containers find each other"
    )]
    WithoutKubernetes,
    /// The daemon is still waiting for the API server.
    #[error("the daemon has not listed the Services yet: heddle status shows why")]
    Incomplete,
}

/// Requests the Services page by page. `scope` is a `NAMESPACE`, a `NAMESPACE/NAME`, or `None` for
/// all Services.
pub async fn list(config: &Config, scope: Option<String>) -> Result<Vec<ListedService>, Error> {
    let mut selection = ServiceSelection { scope, after: None };
    let mut services = Vec::new();
    loop {
        let (status, body) =
            client::request(&config.run_dir, Method::GET, &selection.path()).await?;
        let page: ServicePage = match status {
            StatusCode::NOT_FOUND if config.membership == MembershipKind::Kubernetes => {
                return Err(Error::Disabled);
            }
            StatusCode::NOT_FOUND => return Err(Error::WithoutKubernetes),
            StatusCode::SERVICE_UNAVAILABLE => return Err(Error::Incomplete),
            _ => client::decode(&config.run_dir, &body).await?,
        };
        services.extend(page.services);
        selection.after = page.next;
        if selection.after.is_none() {
            return Ok(services);
        }
    }
}

/// Looks up the names of the Services at a trace's destination. Asks the daemon first, and falls
/// back to its on-disk copy. A destination that is not an IP address has no Services.
pub async fn names(config: &Config, destination: &str) -> ServiceNames {
    let Ok(address) = destination.parse::<IpAddr>() else {
        return ServiceNames::default();
    };
    let path = format!("/services/at/{address}");
    match client::request(&config.run_dir, Method::GET, &path).await {
        // A daemon of another version may send another format. A trace also works without names,
        // from the kernel's table.
        Ok((StatusCode::OK, body)) => serde_json::from_slice(&body).unwrap_or_default(),
        // The daemon does not implement Services.
        Ok((StatusCode::NOT_FOUND, _)) => ServiceNames::default(),
        // The daemon is stopped or hasn't listed the Services yet. The trace should work anyway.
        _ if are_expected(config) => overlay_daemon::inspect::stored_service_names(config, address),
        _ => ServiceNames::default(),
    }
}

/// Guesses whether an unresponsive daemon implements Services. The daemon may get the `services`
/// setting from its environment, which this command doesn't share, so we also look for its table in
/// the kernel.
pub(crate) fn are_expected(config: &Config) -> bool {
    let has_table = nft::Handle::new().and_then(|mut nft| nft.has_table(SERVICES_TABLE));
    // If nftables cannot be read, the setting alone decides. `doctor` and `trace` report that
    // failure themselves.
    config.services || has_table.unwrap_or(false)
}
