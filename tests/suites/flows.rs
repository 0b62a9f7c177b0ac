//! Flows: what the kernel reports, the listings of a node and of the cluster, and the policies that
//! are suggested and previewed from them.
#![allow(clippy::unwrap_used)]

mod blind_spots;
pub mod cluster;
pub mod command;
mod kernel;
mod policy_advice;

use lab::overlay::NEEDS;
use lab::{Case, cases};

pub fn cases() -> Vec<Case> {
    let mut cases = cases![
        NEEDS;
        policy_advice::suggestions_and_previews_hold_for_packets,
        blind_spots::preview_that_passes_cuts_no_older_connection,
        blind_spots::incomplete_history_changes_the_exit_code,
        blind_spots::answers_through_ipvs_are_recorded: lab::ipvs::NEEDS,
        command::refusals_name_workloads_services_and_nodes,
        command::reused_addresses_are_not_attributed_to_their_previous_pods,
        command::history_survives_a_restart_unless_it_is_damaged_or_off,
        command::scanning_pods_displace_only_their_own_flows,
        command::containers_have_their_names_without_kubernetes,
    ];
    cases.extend(Case::group("kernel", kernel::cases()));
    cases.extend(Case::group("cluster", cluster::cases()));
    cases
}
