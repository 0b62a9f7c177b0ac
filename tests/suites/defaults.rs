//! Checks that the default settings leak nothing and give no wrong answers. If a setup relied on a
//! default of the previous release, following the changelog's upgrade instructions must make it
//! work again.

mod files;
mod isolation;
mod kubernetes;
mod names;
mod reachability;
mod settings;

use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NEEDS};
use lab::{Case, Need, Result, cases, releases};

use lab::releases::Programs;

const PREVIOUS: [Need; 1] = [Need::Release(releases::PREVIOUS)];

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain(["ip", "nft"].map(Need::Program));
        settings::no_written_key_is_safer_than_its_absence,
        reachability::outsiders_are_announced_refused_and_admitted_again: PREVIOUS,
        reachability::filtered_direct_path_is_not_tried_again: PREVIOUS,
        reachability::static_cluster_needs_no_cluster_cidrs,
        isolation::idle_containers_are_not_overheard: PREVIOUS,
        isolation::address_is_closed_to_the_other_networks_of_its_container,
        isolation::address_opens_again_when_the_client_joins_its_network: PREVIOUS,
        isolation::disconnection_needs_no_daemon,
        names::short_names_stay_in_their_nomad_namespace: PREVIOUS,
        names::name_for_a_container_ends_with_it: PREVIOUS,
        kubernetes::policies_are_enforced_unless_turned_off: PREVIOUS,
        kubernetes::external_ips_are_served_once_listed: PREVIOUS,
        files::report_has_no_secret: [Need::Program("sysctl")],
        files::leaving_keeps_the_operators_files,
    ]
}

/// Starts all daemons with the programs of the previous release.
fn start_previous(cluster: &mut Cluster) -> Result {
    for member in &cluster.members {
        Programs::of_release(releases::PREVIOUS)?.install(member)?;
    }
    crate::host::start(cluster)
}

/// Applies the sed script `edit` to `heddle.toml`, and restarts the daemon with the current build.
fn upgrade(member: &mut Member, edit: &str) -> Result {
    member.stop(false)?;
    Programs::current()?.install(member)?;
    sh(
        member.node.space(),
        &format!("sed -i '{edit}' /etc/heddle/heddle.toml"),
    )?;
    member.start()?;
    member
        .wait_for("readiness", |status| status["ready"] == true)
        .map(drop)
}
