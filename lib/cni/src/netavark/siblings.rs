//! Coordinates the attachments of a container in several networks, its "siblings".
//!
//! netavark passes the container's published ports to each attachment, but only one can have them.
//! Each attachment also needs a name server of its own, because podman removes the servers of a
//! disconnected network from resolv.conf. The first attachment has the gateway addresses as its
//! servers, and a later one can get one of [`NAME_SERVERS`].
//!
//! The siblings are read from the runtime's cache, which has the arguments of each ADD.

use super::precedence;
use super::request::PORTS;
use crate::Result;
use crate::networks::{self, NAME_SERVERS, Networks};
use crate::runtime::{Conflist, Runtime, RuntimeConf, cache};

/// The key of `CNI_ARGS` in which an attachment keeps its name server.
const NAME_SERVER: &str = "HEDDLE_NAME_SERVER";

/// Adapts a new attachment to the others of its container: drops the ports if a sibling publishes
/// them, and assigns a name server if a sibling already has the gateway addresses as its servers.
pub fn adapt(runtime: &Runtime, list: &Conflist, conf: &mut RuntimeConf) {
    let siblings = siblings(runtime, list, conf);
    if siblings.iter().any(has_ports) {
        conf.capability_args.remove(PORTS);
    }
    // Only the daemon's DNS server answers at `NAME_SERVERS`. Other networks than the default one
    // require that server, whereas the default network also works without it.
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

/// The name server that [`adapt`] has assigned to an attachment, in place of the gateway addresses.
pub fn name_server(conf: &RuntimeConf) -> Option<&String> {
    argument(conf, NAME_SERVER)
}

/// Publishes the ports of a deleted attachment through another one of the container, unless a
/// sibling already has them or all siblings are internal.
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
    // The cache gets the ports, too: that is where later calls see which attachment publishes them.
    heir.capability_args.insert(PORTS.to_owned(), ports.clone());
    // An earlier release may have added the sibling.
    precedence::mark(&mut heir);
    runtime.update_cache(list, &heir, &result)?;
    runtime.apply_capability(list, &heir, PORTS)
}

/// The container's other attachments in the same network namespace. The attachments of its previous
/// start have another namespace.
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

/// Whether an attachment is in other networks than the default one.
fn is_in_other_networks(conf: &RuntimeConf) -> bool {
    argument(conf, networks::ARGUMENT).is_some()
}

/// Whether all networks of an attachment are internal, so that it cannot publish ports.
fn is_internal(conf: &RuntimeConf) -> bool {
    let Some(list) = argument(conf, networks::ARGUMENT) else {
        return false;
    };
    // The list of a cached attachment is valid: `setup` has written it from parsed networks.
    list.parse::<Networks>()
        .is_ok_and(|networks| networks.are_internal())
}

fn argument<'a>(conf: &'a RuntimeConf, key: &str) -> Option<&'a String> {
    conf.args
        .iter()
        .find(|(other, _)| other == key)
        .map(|(_, value)| value)
}
