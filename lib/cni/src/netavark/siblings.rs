//! The attachments of a container in several networks. netavark passes its published ports to each of them, but only one can have them. And
//! each needs a name server of its own: see [`NAME_SERVERS`].

use super::request::PORTS;
use crate::Result;
use crate::networks::{self, NAME_SERVERS, Networks};
use crate::runtime::{Conflist, Runtime, RuntimeConf, cache};

/// The argument in which an attachment keeps its name server.
const NAME_SERVER: &str = "HEDDLE_NAME_SERVER";

/// Adapts a new attachment to the others of its container.
pub fn adapt(runtime: &Runtime, list: &Conflist, conf: &mut RuntimeConf) {
    let siblings = siblings(runtime, list, conf);
    if siblings.iter().any(has_ports) {
        conf.capability_args.remove(PORTS);
    }
    if siblings
        .iter()
        .chain([&*conf])
        .any(|one| argument(one, networks::ARGUMENT).is_some())
        && siblings.iter().any(|other| name_server(other).is_none())
    {
        let mut servers = NAME_SERVERS.iter().map(|address| address.to_string());
        let free = servers.find(|server| {
            siblings
                .iter()
                .all(|other| name_server(other) != Some(server))
        });
        conf.args
            .extend(free.map(|server| (NAME_SERVER.to_owned(), server)));
    }
}

/// The server that replaces the gateway addresses.
pub fn name_server(conf: &RuntimeConf) -> Option<&String> {
    argument(conf, NAME_SERVER)
}

/// Publishes the ports of a deleted attachment through another one of the container.
pub fn hand_over_ports(runtime: &Runtime, list: &Conflist, deleted: &RuntimeConf) -> Result<()> {
    let Some(ports) = deleted.capability_args.get(PORTS) else {
        return Ok(());
    };
    let siblings = siblings(runtime, list, deleted);
    if !siblings.iter().any(has_ports)
        && let Some(mut heir) = siblings.into_iter().find(|conf| !is_internal(conf))
        && let Some(result) = runtime.cached_result(list, &heir)?
    {
        heir.capability_args.insert(PORTS.to_owned(), ports.clone());
        runtime.update_cache(list, &heir, &result)?;
        runtime.apply_capability(list, &heir, PORTS)?;
    }
    Ok(())
}

/// The other attachments in the same namespace. Those of the container's previous start have another one.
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

fn is_internal(conf: &RuntimeConf) -> bool {
    argument(conf, networks::ARGUMENT)
        .is_some_and(|list| list.parse().is_ok_and(|list: Networks| list.are_internal()))
}

fn argument<'a>(conf: &'a RuntimeConf, key: &str) -> Option<&'a String> {
    conf.args
        .iter()
        .find(|(other, _)| other == key)
        .map(|(_, value)| value)
}
