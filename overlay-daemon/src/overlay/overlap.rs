//! Rejects cluster CIDRs that overlap the networks of this host.

use ipnetwork::IpNetwork;
use netlink::Handle;
use node_api::Problem;
use node_api::config::Config;
use node_api::names::PROTOCOL;

use super::underlay::Underlay;
use super::uplink::main_table;
use crate::core::Error;

pub(super) fn check_routes(config: &Config) -> Result<(), Error> {
    let mut handle = Handle::new().map_err(Problem::from)?;
    let endpoints = Underlay::find(&mut handle, config)
        .map(|underlay| underlay.endpoints)
        .unwrap_or_default();
    let foreign = foreign_routes(&mut handle, config).map_err(Problem::from)?;
    config
        .validate_for_host(&endpoints, &foreign)
        // Otherwise a stored range of an earlier cluster would prevent every start.
        .inspect_err(|_| config.forget_discovered_cidrs())
        .map_err(Error::Configuration)
}

/// The destinations of the routes that are not Heddle's. Routes through the bridge and through `previous_devices` do not count.
///
/// # Errors
/// If the links or routes cannot be read.
pub fn foreign_routes(handle: &mut Handle, config: &Config) -> netlink::Result<Vec<IpNetwork>> {
    let expected: Vec<u32> = handle
        .links()?
        .into_iter()
        .filter(|link| link.name == config.bridge || config.previous_devices.contains(&link.name))
        .map(|link| link.index)
        .collect();
    Ok(handle
        .routes(main_table())?
        .iter()
        .filter(|route| route.protocol != Some(PROTOCOL))
        .filter(|route| !route.dev.is_some_and(|dev| expected.contains(&dev)))
        .map(|route| route.dst)
        .collect())
}
