//! Services without kube-proxy, by packets. The API server is a fake; the suite `kubernetes` has a real one.

mod changes;
mod continuity;
pub mod testbed;
mod traffic;

use lab::overlay::NEEDS;
use lab::{Case, Need, cases};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain([Need::Program("ip"), Need::Program("nft")]);
        traffic::cluster_ips_work_without_br_netfilter,
        traffic::cluster_ips_work_with_br_netfilter: [Need::BridgeNetfilter],
        traffic::external_addresses_follow_policies_and_source_ranges,
        traffic::missing_endpoints_and_addresses_are_refused,
        changes::endpoints_get_equal_shares_and_changes_fail_no_connection,
        changes::udp_flows_and_affinities_end_with_their_endpoint,
        continuity::table_survives_restarts_drift_and_a_missing_api_server,
    ]
}
