//! Runs the plugins' CHECK for every pod, as a container runtime might. This finds rules and other
//! objects that another program removed.

use cni::runtime::{Conflist, Runtime, RuntimeConf, check_calls};
use cni::{AddResult, Code};
use installer::upkeep;
use itertools::Itertools;
use netlink::netns::Netns;
use node_api::config::Config;
use node_host::runtime;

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
    let unrecorded = existing.len() - pods.len();

    let mut skipped = Vec::new();
    let mut problems = Vec::new();
    let mut unprotected = Vec::new();
    for (pod, result) in &pods {
        if rearranged.contains(&pod.attachment.container_id) {
            skipped.push("the interface was rearranged on purpose".to_owned());
            continue;
        }
        if !has_netns(pod) {
            skipped.push("the network namespace is unknown".to_owned());
            continue;
        }
        match check_pod(&list, pod, result) {
            Ok(protections) => unprotected.extend(protections.into_iter().map(|key| (key, pod))),
            // The plugins report a missing or changed object with this code.
            Err(error) if error.code == Code::Internal => problems.push(NodeProblem::error(
                format!("{workload} {}", name(pod)),
                error.msg,
                repair_remedy(&runtime, config),
            )),
            Err(error) => skipped.push(error.msg),
        }
        if problems.len() == LISTED {
            break;
        }
    }
    for (key, older) in unprotected
        .into_iter()
        .into_group_map()
        .into_iter()
        .sorted_by_key(|it| it.0)
    {
        let listed = older.iter().take(LISTED).map(|pod| name(pod)).join(", ");
        problems.push(NodeProblem::warning(
            format!("{} of {} {workload}s", older.len(), pods.len()),
            format!(
                "created before the conflist had \"{key}\", which therefore does not apply: {listed}"
            ),
            "they keep working; recreate them when convenient",
        ));
    }
    let no_record = "the runtime's cache has no entry".to_owned();
    skipped.extend(std::iter::repeat_n(no_record, unrecorded));
    skipped.sort();
    for (count, reason) in skipped.iter().dedup_with_count().take(LISTED) {
        problems.push(NodeProblem::ok(
            format!("{count} of {} {workload}s", existing.len()),
            format!("not checked, because {reason}"),
        ));
    }
    Some(problems)
}

/// Runs each plugin's CHECK. Returns the [`PROTECTIONS`] that the conflist has, but that the pod
/// was created without.
fn check_pod(
    list: &Conflist,
    pod: &RuntimeConf,
    result: &AddResult,
) -> cni::Result<Vec<&'static str>> {
    let mut missing = Vec::new();
    for call in check_calls(list, pod, result) {
        let mut enabled = PROTECTIONS.to_vec();
        enabled.retain(|key| call.conf.raw()[key] != false);
        let gained = cni_plugins::check(call)?;
        missing.extend(
            enabled
                .into_iter()
                .filter(|key| gained.iter().any(|it| it == key)),
        );
    }
    Ok(missing)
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
