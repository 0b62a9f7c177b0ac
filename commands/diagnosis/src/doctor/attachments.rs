//! CHECK of the plugins for every pod, as a container runtime can call it: it finds rules and other objects that another program
//! removed.

use cni::Code;
use cni::runtime::{Conflist, Runtime, RuntimeConf};
use itertools::Itertools;
use netlink::netns::Netns;
use node_host::runtime;
use serde_json::Value;

use super::context::Context;
use super::problem::Problem;
use crate::inventory::Inventory;

/// The number of pods that are listed.
const LISTED: usize = 5;
/// Keys of the plugin `bridge` that protect other pods. CHECK accepts a pod that was created without them.
const PROTECTIONS: [&str; 2] = ["sourceCheck", "policySocket"];

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let mut list = Conflist::load(&context.config.conflist_path()).ok()?;
    // The remedy would not help against a failure of a neighbour's plugin.
    list.plugins
        .retain(|plugin| plugin.plugin_type.starts_with("heddle-"));
    let rearranged = super::pods::rearranged(context);
    let runtime = runtime::local();
    let mut attachments = runtime.attachments(&context.config.network);
    // The check `leases` reports a failure.
    let inventory = Inventory::read(&mut context.route, context.config).ok()?;
    attachments.retain(|conf| inventory.has_attachment(&conf.attachment) && has_netns(conf));
    let mut is_checked = false;
    let mut problems = Vec::new();
    let is_as_created = |pod: &&RuntimeConf| !rearranged.contains(&pod.attachment.container_id);
    for attachment in attachments.iter().filter(is_as_created) {
        match runtime.check(&list, attachment) {
            Ok(()) => is_checked = true,
            Err(error) if error.code == Code::Internal => problems.push(Problem::error(
                format!("pod {}", name(attachment)),
                error.msg,
                "heddle-cni repair restores missing rules; otherwise delete the pod, so that it is created again",
            )),
            // CHECK itself is not possible, for example because this container does not contain the plugins.
            Err(_) => {}
        }
        if problems.len() == LISTED {
            break;
        }
    }
    let unprotected = |key| created_without(key, &runtime, &list, &attachments);
    problems.extend(PROTECTIONS.into_iter().filter_map(unprotected));
    (is_checked || !problems.is_empty()).then_some(problems)
}

/// A warning about the pods that are older than a key of the first plugin.
fn created_without(
    key: &str,
    runtime: &Runtime,
    list: &Conflist,
    attachments: &[RuntimeConf],
) -> Option<Problem> {
    let conf: Value = serde_json::from_slice(&list.bytes).ok()?;
    let bridge = &conf["plugins"][0];
    let is_older = |pod: &&RuntimeConf| {
        cni::gained_keys(&runtime.cache_dir, &list.name, &pod.attachment, bridge)
            .iter()
            .any(|gained| gained == key)
    };
    let pods = attachments.iter().filter(is_older).collect_vec();
    if pods.is_empty() || bridge[key] == false {
        return None;
    }
    let listed = pods.iter().take(LISTED).map(|pod| name(pod)).join(", ");
    Some(Problem::warning(
        format!("{} of {} pods", pods.len(), attachments.len()),
        format!(
            "created before the conflist had \"{key}\", which therefore does not apply: {listed}"
        ),
        "they keep working; create them again when it is convenient",
    ))
}

/// False for a deleted pod, and for caches of libcni before 1.2, which do not contain the path.
fn has_netns(attachment: &RuntimeConf) -> bool {
    let netns = attachment.netns.as_ref();
    netns.is_some_and(|path| Netns::open(path).is_ok())
}

/// The name in Kubernetes, or the container id.
fn name(attachment: &RuntimeConf) -> String {
    runtime::pod_name(attachment).unwrap_or_else(|| attachment.attachment.container_id.clone())
}
