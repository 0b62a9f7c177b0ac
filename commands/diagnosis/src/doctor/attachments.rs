//! Runs the plugins' CHECK for every pod, as a container runtime might. This finds rules and other
//! objects that another program removed.

use cni::runtime::{Conflist, Runtime, RuntimeConf, check_calls};
use cni::{Call, Code, identity};
use installer::upkeep;
use itertools::Itertools;
use netlink::netns::Netns;
use node_api::config::Config;
use node_host::runtime;
use overlay_daemon::inspect::{check_attachment, gained_keys};

use super::context::Context;
use super::problem::NodeProblem;
use crate::inventory::Inventory;
use crate::pods::recreate_remedy;

/// The maximum number of pods to list.
const LISTED: usize = 5;
/// Settings of the `bridge` plugin that protect other pods. CHECK accepts a pod that was created
/// without them.
const PROTECTIONS: [&str; 2] = ["sourceCheck", "policySocket"];

/// Returns `None` if no pod's namespace is visible, which the `pods` check reports.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let workload = context.workload();
    let config = context.config;
    // These have reconfigured their interface on purpose, so CHECK would fail.
    let rearranged = super::pods::rearranged(context)?;
    // No pod can be checked without our conflist. A host with only the plugins need not have one,
    // and on other hosts the `conflist` check reports that it is missing.
    let mut list = Conflist::load(&config.conflist_path()).ok()?;
    // Skip other projects' plugins: our remedy would not fix their failures.
    list.plugins
        .retain(|plugin| plugin.plugin_type.starts_with("heddle-"));
    // The `leases` check reports this error.
    let inventory = Inventory::read(&mut context.route, config).ok()?;
    let existing = inventory.attachments();
    let runtime = runtime::local();
    let mut pods = runtime.results(&config.network);
    let direct = pods.iter().map(|(conf, _)| conf);
    pods.extend(runtime::delegated(&config.network, direct));
    pods.retain(|(conf, _)| existing.contains(&conf.attachment));

    let mut problems = Vec::new();
    let mut skipped = Vec::new();
    let mut older_pods = PROTECTIONS.map(|key| (key, Vec::new()));
    let mut of_docker = 0;
    for (pod, result) in &pods {
        // The Docker driver records no namespace if CHECK cannot pass for a healthy container.
        if pod.netns.is_none() && pod.capability_args.contains_key(runtime::DOCKER_DETAILS) {
            of_docker += 1;
            continue;
        }
        if !has_netns(pod) {
            skipped.push("the runtime has recorded no usable network namespace".to_owned());
            continue;
        }
        let calls = check_calls(&list, pod, result);
        let missing = calls.first().map(missing_keys).unwrap_or_default();
        for (key, older) in &mut older_pods {
            if missing.iter().any(|missing| missing == key) {
                older.push(name(pod));
            }
        }
        if rearranged.contains(&pod.attachment.container_id) || problems.len() == LISTED {
            continue;
        }
        match calls.into_iter().try_for_each(check_attachment) {
            Ok(()) => {}
            // The plugins report a missing or changed object with this code.
            Err(error) if error.code == Code::Internal => problems.push(NodeProblem::error(
                format!("{workload} {}", name(pod)),
                error.msg,
                repair_remedy(&runtime, config),
            )),
            Err(error) => skipped.push(error.msg),
        }
    }
    for attachment in &existing {
        let is_recorded = pods.iter().any(|(conf, _)| conf.attachment == *attachment);
        if !is_recorded && inventory.has_link(&identity::host_link_name(attachment)) {
            skipped.push("the runtime's cache has no entry".to_owned());
        }
    }

    let some = |count: usize| format!("{count} of {} {workload}s", existing.len());
    for (key, older) in older_pods.iter().filter(|(_, older)| !older.is_empty()) {
        let listed = older.iter().take(LISTED).join(", ");
        problems.push(NodeProblem::warning(
            some(older.len()),
            format!(
                "created before the conflist had \"{key}\", which therefore does not apply: {listed}"
            ),
            "they keep working; recreate them when convenient",
        ));
    }
    for (count, reason) in skipped.iter().sorted().dedup_with_count().take(LISTED) {
        problems.push(NodeProblem::unknown(some(count), reason));
    }
    for (count, reason) in [
        (rearranged.len(), "they have rearranged their interface"),
        (of_docker, "Docker has configured their interface"),
    ] {
        let state = format!("not checked, because {reason}");
        problems.extend((count > 0).then(|| NodeProblem::ok(some(count), state)));
    }
    Some(problems)
}

/// The keys that are on in the call's configuration, but that it lacked during ADD.
fn missing_keys(call: &Call) -> Vec<String> {
    let mut keys = gained_keys(call);
    keys.retain(|key| call.conf.raw()[key] != false);
    keys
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
