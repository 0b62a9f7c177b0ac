//! Checks that the default settings leak nothing and give no wrong answers, and that a setting
//! relaxes each default where the manual says so.

mod files;
mod isolation;
mod kubernetes;
mod names;
pub mod reachability;
mod settings;

use lab::inspect::sh;
use lab::overlay::{Member, NEEDS};
use lab::{Case, Need, Result, cases};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain(["ip", "nft"].map(Need::Program));
        settings::no_written_key_is_safer_than_its_absence,
        reachability::outsiders_are_refused_until_they_are_listed,
        reachability::filtered_direct_path_is_not_tried_again,
        reachability::static_cluster_needs_no_cluster_cidrs,
        isolation::idle_containers_are_not_overheard,
        isolation::copy_of_the_conflist_follows_the_exemptions,
        isolation::address_is_closed_to_the_other_networks_of_its_container,
        isolation::address_opens_when_the_client_joins_its_network,
        isolation::disconnection_needs_no_daemon,
        names::short_names_stay_in_their_nomad_namespace,
        names::name_for_a_container_ends_with_it,
        kubernetes::policies_are_enforced_unless_turned_off,
        kubernetes::external_ips_are_served_once_listed,
        files::report_has_no_secret: [Need::Program("sysctl")],
        files::leaving_keeps_the_operators_files,
    ]
}

/// Applies the sed script `edit` to `heddle.toml`, and restarts the daemon.
fn restart(member: &mut Member, edit: &str) -> Result {
    member.stop(false)?;
    sh(
        member.node.space(),
        &format!("sed -i '{edit}' /etc/heddle/heddle.toml"),
    )?;
    member.start()?;
    member
        .wait_for("readiness", |status| status["ready"] == true)
        .map(drop)
}
