//! Rejects cluster CIDRs that overlap the networks of this host.

use ipnetwork::IpNetwork;
use netlink::{Handle, RouteFilter};
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::names::PROTOCOL;
use node_api::state_files::NODE;
use tracing::debug;

use super::underlay::Underlay;
use crate::core::Error;

/// Checks at startup that the cluster CIDRs don't overlap the underlay addresses or other programs'
/// routes.
pub(super) fn check_routes(config: &Config) -> Result<(), Error> {
    let mut handle = Handle::new().map_err(Problem::from)?;
    let endpoints = match Underlay::find(&mut handle, config) {
        Ok(underlay) => underlay.endpoints,
        Err(problem) => {
            // The daemon can start without an uplink, and the reconciler reports its absence.
            debug!(%problem, "the cluster CIDRs are not compared with the underlay addresses");
            Vec::new()
        }
    };
    // Only a new, non-Kubernetes cluster can still choose another range. Otherwise, harmful routes
    // are reported by `doctor`, and on Kubernetes also as conditions.
    let is_member =
        config.membership == MembershipKind::Kubernetes || NODE.path(&config.state_dir).exists();
    let foreign = if is_member {
        Vec::new()
    } else {
        foreign_routes(&mut handle, config).map_err(Problem::from)?
    };
    if let Err(problem) = config.validate_for_host(&endpoints, &foreign) {
        // Otherwise a range saved from a previous cluster would make every start fail.
        config.forget_discovered_cidrs();
        return Err(Error::Configuration(problem));
    }
    Ok(())
}

/// The destinations of the routes that are not Heddle's. Routes through the bridge and through
/// `previous_devices` do not count.
pub fn foreign_routes(handle: &mut Handle, config: &Config) -> netlink::Result<Vec<IpNetwork>> {
    let expected: Vec<u32> = handle
        .links()?
        .into_iter()
        .filter(|link| link.name == config.bridge || config.previous_devices.contains(&link.name))
        .map(|link| link.index)
        .collect();
    Ok(handle
        .routes(RouteFilter::MAIN)?
        .iter()
        .filter(|route| route.protocol != Some(PROTOCOL))
        .filter(|route| !route.dev.is_some_and(|dev| expected.contains(&dev)))
        .map(|route| route.dst)
        .collect())
}
