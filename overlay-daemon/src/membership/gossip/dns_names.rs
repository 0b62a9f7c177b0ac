//! Resolves the names in `electors` and `public_address`.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use gossip::{PersistentState, Reach};
use node_api::Problem;
use node_api::config::{Config, PublicAddress};
use node_api::view::is_host;
use tokio::sync::watch;
use tracing::debug;

use crate::core::publish;

pub(super) const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

/// Follows changes in DNS. While a name does not resolve, its last address is used. Never
/// completes.
pub(super) async fn refresh(
    config: Config,
    electors: watch::Sender<Vec<SocketAddr>>,
    reach: watch::Sender<Reach>,
) {
    loop {
        async_util::ticks::next(RESOLVE_INTERVAL).await;
        let known = electors.borrow().clone();
        let public = reach.borrow().public();
        match resolve_electors(&config, &known).await {
            Ok(resolved) => {
                publish(&electors, resolved);
            }
            Err(problem) => debug!("{problem}"),
        }
        match resolve_reach(&config, public).await {
            Ok(resolved) => {
                publish(&reach, resolved);
            }
            Err(problem) => debug!("{problem}"),
        }
    }
}

/// The addresses of the electors. A host without a name server starts with the stored ones.
pub(super) async fn electors_at_start(
    config: &Config,
    state: Option<&PersistentState>,
) -> Result<Vec<SocketAddr>, Problem> {
    let stored = state
        // The stored addresses are stale if the setting has been edited since.
        .filter(|state| state.election.written == config.electors)
        .map(|state| state.election.list.addresses.clone())
        .unwrap_or_default();
    match resolve_electors(config, &stored).await {
        Err(problem) if !stored.is_empty() => {
            debug!("the stored electors are used: {problem}");
            Ok(stored)
        }
        resolved => resolved,
    }
}

/// The reach that `public_address` configures. If its name does not resolve, as on a host without a
/// name server, the stored address is used.
pub(super) async fn reach_at_start(
    config: &Config,
    state: Option<&PersistentState>,
) -> Result<Reach, Problem> {
    let stored = state.and_then(|state| state.discovered_address);
    match (resolve_reach(config, stored).await, stored) {
        (Err(problem), Some(address)) => {
            debug!("the stored public address is used: {problem}");
            Ok(Reach::Public(address))
        }
        (resolved, _) => resolved,
    }
}

/// The reach that `public_address` configures. If a hostname has several addresses, prefers
/// `current`, then IPv4.
///
/// # Errors
/// If its name does not resolve.
pub async fn resolve_reach(config: &Config, current: Option<IpAddr>) -> Result<Reach, Problem> {
    match &config.public_address {
        None | Some(PublicAddress::ExternalIp) => Ok(Reach::Local),
        // With `Auto`, the node is hidden until a peer reports its public address.
        Some(PublicAddress::Auto | PublicAddress::Hidden) => Ok(Reach::Hidden),
        Some(PublicAddress::Address(ip)) => Ok(Reach::Public(*ip)),
        Some(PublicAddress::Name(name)) => {
            let addresses = resolve(name, config.gossip_port)
                .await
                .into_iter()
                .map(|address| address.ip());
            let best = addresses
                .filter(|ip| is_host(*ip))
                .min_by_key(|ip| (Some(*ip) != current, *ip));
            best.map(Reach::Public).ok_or_else(|| {
                Problem::new(
                    "\"public_address\"",
                    format!("{name:?} does not resolve to an address that other hosts can use"),
                )
                .with_remedy("use the address, or fix the name, the DNS server or /etc/hosts")
            })
        }
    }
}

/// The addresses of the electors, in the order of the configuration. If a name has several
/// addresses, one in `current` is preferred, because name servers return them in changing order.
async fn resolve_electors(
    config: &Config,
    current: &[SocketAddr],
) -> Result<Vec<SocketAddr>, Problem> {
    let mut electors = Vec::new();
    for elector in &config.electors {
        let addresses = resolve(elector, config.gossip_port).await;
        let known = addresses.iter().find(|address| current.contains(address));
        let address = known.or(addresses.first()).ok_or_else(|| {
            let cause = format!("{elector:?} does not resolve to an address");
            Problem::new("\"electors\"", cause)
                .with_remedy("use the address, or fix the name or the DNS server")
        })?;
        electors.push(*address);
    }
    Ok(electors)
}

/// The addresses for `ADDRESS`, `ADDRESS:PORT`, `NAME` or `NAME:PORT`; none if the lookup fails,
/// which the callers report.
async fn resolve(elector: &str, port: u16) -> Vec<SocketAddr> {
    if let Ok(ip) = elector.parse::<IpAddr>() {
        return vec![(ip, port).into()];
    }
    let with_port = if elector.contains(':') {
        elector.to_owned()
    } else {
        format!("{elector}:{port}")
    };
    let resolved = tokio::net::lookup_host(&with_port).await;
    match resolved {
        Ok(addresses) => addresses.collect(),
        Err(error) => {
            debug!(%error, "cannot resolve {elector}");
            Vec::new()
        }
    }
}
