//! Coordinates "siblings": the attachments of a container that is in several networks.
//!
//! netavark passes the container's published ports to every attachment, but only one can publish
//! them. Each attachment also needs its own name server, because podman removes a disconnected
//! network's servers from resolv.conf. The first attachment uses the gateway addresses as its
//! servers; later ones can get one of [`NAME_SERVERS`].
//!
//! The siblings are read from the runtime's cache, which has the arguments of each ADD.

use super::request::PORTS;
use crate::Result;
use crate::networks::{self, NAME_SERVERS, Networks};
use crate::runtime::{Conflist, Runtime, RuntimeConf, cache};

/// The `CNI_ARGS` key that records an attachment's name server.
const NAME_SERVER: &str = "HEDDLE_NAME_SERVER";

/// Adapts a new attachment to its siblings. Drops the ports if a sibling already publishes them,
/// and assigns a name server if a sibling already uses the gateway addresses for DNS.
pub fn adapt(runtime: &Runtime, list: &Conflist, conf: &mut RuntimeConf) {
    let siblings = siblings(runtime, list, conf);
    if siblings.iter().any(has_ports) {
        conf.capability_args.remove(PORTS);
    }
    // Only the daemon's DNS server answers at `NAME_SERVERS`. Non-default networks require that
    // server, but with just the default network it may not be running.
    let uses_networks = is_in_other_networks(conf) || siblings.iter().any(is_in_other_networks);
    let are_gateways_taken = siblings
        .iter()
        .any(|sibling| name_server(sibling).is_none());
    if uses_networks
        && are_gateways_taken
        && let Some(server) = free_name_server(&siblings)
    {
        conf.args.push((NAME_SERVER.to_owned(), server));
    }
}

/// The first of [`NAME_SERVERS`] that no sibling has.
fn free_name_server(siblings: &[RuntimeConf]) -> Option<String> {
    let is_taken = |server: &String| {
        siblings
            .iter()
            .any(|sibling| name_server(sibling) == Some(server))
    };
    NAME_SERVERS
        .iter()
        .map(|address| address.to_string())
        .find(|server| !is_taken(server))
}

/// The name server that [`adapt`] assigned to an attachment instead of the gateway addresses.
pub fn name_server(conf: &RuntimeConf) -> Option<&String> {
    argument(conf, NAME_SERVER)
}

/// Moves a deleted attachment's published ports to a sibling, unless a sibling already has them or
/// all siblings are internal.
pub fn hand_over_ports(runtime: &Runtime, list: &Conflist, deleted: &RuntimeConf) -> Result<()> {
    let Some(ports) = deleted.capability_args.get(PORTS) else {
        return Ok(());
    };
    let siblings = siblings(runtime, list, deleted);
    if siblings.iter().any(has_ports) {
        return Ok(());
    }
    let Some(mut heir) = siblings.into_iter().find(|conf| !is_internal(conf)) else {
        return Ok(());
    };
    // Without a cached result, the sibling has been deleted in the meantime.
    let Some(result) = runtime.cached_result(list, &heir)? else {
        return Ok(());
    };
    // Record the ports in the cache too, so that later calls see which attachment publishes them.
    heir.capability_args.insert(PORTS.to_owned(), ports.clone());
    runtime.update_cache(list, &heir, &result)?;
    runtime.apply_capability(list, &heir, PORTS)
}

/// Returns the container's other attachments in the same network namespace. Attachments left over
/// from a previous run of the container have a different namespace.
fn siblings(runtime: &Runtime, list: &Conflist, conf: &RuntimeConf) -> Vec<RuntimeConf> {
    let mut all = cache::attachments_of(
        &runtime.cache_dir,
        &list.name,
        &conf.attachment.container_id,
    );
    all.retain(|other| other.netns == conf.netns && other.attachment != conf.attachment);
    all
}

fn has_ports(conf: &RuntimeConf) -> bool {
    conf.capability_args.contains_key(PORTS)
}

/// Whether an attachment is in any non-default network.
fn is_in_other_networks(conf: &RuntimeConf) -> bool {
    argument(conf, networks::ARGUMENT).is_some()
}

/// Whether all networks of an attachment are internal, so that it cannot publish ports.
fn is_internal(conf: &RuntimeConf) -> bool {
    let Some(list) = argument(conf, networks::ARGUMENT) else {
        return false;
    };
    // A cached list is always valid, because `setup` wrote it from parsed networks.
    list.parse::<Networks>()
        .is_ok_and(|networks| networks.are_internal())
}

fn argument<'a>(conf: &'a RuntimeConf, key: &str) -> Option<&'a String> {
    conf.args
        .iter()
        .find(|(other, _)| other == key)
        .map(|(_, value)| value)
}
