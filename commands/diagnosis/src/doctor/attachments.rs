//! Runs the plugins' CHECK for every pod, as a container runtime might. This finds rules and other
//! objects that another program removed.

use cni::Code;
use cni::runtime::{Conflist, Runtime, RuntimeConf};
use installer::upkeep;
use itertools::Itertools;
use netlink::netns::Netns;
use node_api::config::Config;
use node_host::runtime;
use serde_json::Value;

use super::context::Context;
use super::problem::NodeProblem;
use crate::inventory::Inventory;
use crate::pods::recreate_remedy;

/// The maximum number of pods to list.
const LISTED: usize = 5;
/// Settings of the `bridge` plugin that protect other pods. CHECK accepts a pod that was created
/// without them.
const PROTECTIONS: [&str; 2] = ["sourceCheck", "policySocket"];

/// Returns `None` if no pod could be checked.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let workload = context.workload();
    // No pod can be checked without our conflist. A host with only the plugins need not have one,
    // and on other hosts the `conflist` check reports that it is missing.
    let mut list = Conflist::load(&context.config.conflist_path()).ok()?;
    // Skip other projects' plugins: our remedy would not fix their failures.
    list.plugins
        .retain(|plugin| plugin.plugin_type.starts_with("heddle-"));
    let rearranged = super::pods::rearranged(context);
    let runtime = runtime::local();
    let mut attachments = runtime.attachments(&context.config.network);
    // The `leases` check reports this error.
    let inventory = Inventory::read(&mut context.route, context.config).ok()?;
    attachments.retain(|conf| inventory.has_attachment(&conf.attachment) && has_netns(conf));

    let mut has_passed_any = false;
    let mut problems = Vec::new();
    for pod in &attachments {
        // The pod reconfigured its interface on purpose, for example for a virtual machine, so
        // CHECK would fail.
        if rearranged.contains(&pod.attachment.container_id) {
            continue;
        }
        match runtime.check(&list, pod) {
            Ok(()) => has_passed_any = true,
            // The plugins report a missing or changed object with this code.
            Err(error) if error.code == Code::Internal => problems.push(NodeProblem::error(
                format!("{workload} {}", name(pod)),
                error.msg,
                repair_remedy(&runtime, context.config),
            )),
            // CHECK itself is not possible, for example because this container does not contain the
            // plugins.
            Err(_) => {}
        }
        if problems.len() == LISTED {
            break;
        }
    }
    for key in PROTECTIONS {
        problems.extend(created_without(
            key,
            &runtime,
            &list,
            &attachments,
            workload,
        ));
    }
    (has_passed_any || !problems.is_empty()).then_some(problems)
}

/// The remedy gives the full path to `heddle-cni`, because plugin directories are not in `PATH`.
fn repair_remedy(runtime: &Runtime, config: &Config) -> String {
    let recreate = recreate_remedy(config);
    let mut programs = runtime.path.iter().map(|bin| upkeep::program_in(bin));
    match programs.find(|program| program.is_file()) {
        Some(program) => format!(
            "{} repair restores missing rules; otherwise {recreate}",
            program.display()
        ),
        None => recreate.to_owned(),
    }
}

/// Warns about pods that were created before `key` was added to the conflist's first plugin, the
/// bridge. Returns `None` if the key is set to `false`.
fn created_without(
    key: &str,
    runtime: &Runtime,
    list: &Conflist,
    attachments: &[RuntimeConf],
    workload: &str,
) -> Option<NodeProblem> {
    let parsed = serde_json::from_slice::<Value>(&list.bytes);
    debug_assert!(parsed.is_ok(), "`Conflist::load` has parsed these bytes");
    let conf = parsed.ok()?;
    let bridge = &conf["plugins"][0];
    // `gained_keys` compares the plugin's current keys with the ones that the runtime cached during
    // the pod's ADD.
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
    Some(NodeProblem::warning(
        format!("{} of {} {workload}s", pods.len(), attachments.len()),
        format!(
            "created before the conflist had \"{key}\", which therefore does not apply: {listed}"
        ),
        "they keep working; recreate them when convenient",
    ))
}

/// Whether the pod's namespace can be opened. It cannot if the pod was deleted, or if the cache
/// entry was written by libcni before 1.2, which doesn't record the path.
fn has_netns(attachment: &RuntimeConf) -> bool {
    let netns = attachment.netns.as_ref();
    netns.is_some_and(|path| Netns::open(path).is_ok())
}

/// The pod's Kubernetes name, or else its container id.
fn name(attachment: &RuntimeConf) -> String {
    runtime::pod_name(attachment).unwrap_or_else(|| attachment.attachment.container_id.clone())
}
