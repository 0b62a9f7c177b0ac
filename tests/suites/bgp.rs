//! Announcements by BGP to BIRD, FRR and GoBGP, which run on the router between the nodes, and
//! native routing.

mod announcement;
mod failures;
mod lifecycle;
mod links;
mod malformed;
pub mod router;
mod services;

use lab::overlay::NEEDS;
use lab::{Case, Need};

const BIRD: [Need; 1] = [Need::Program("bird")];
const FRR: [Need; 1] = [Need::Program("/usr/lib/frr/bgpd")];
const NFT: Need = Need::Program("nft");
const GOBGP: [Need; 1] = [Need::Program("gobgpd")];

/// The name of a case is the path of its function.
macro_rules! cases {
    ($($body:path : $needs:expr),* $(,)?) => {
        vec![$(Case::new(stringify!($body), $body).needs(NEEDS).needs($needs)),*]
    };
}

pub fn cases() -> Vec<Case> {
    cases![
        announcement::pods_are_reached_natively_with_bird: BIRD,
        announcement::pods_are_reached_natively_with_frr: FRR,
        announcement::gobgp_accepts_all_routes: GOBGP,
        announcement::reflector_passes_routes_to_its_clients: BIRD,
        announcement::routes_are_withdrawn_only_without_pod_traffic: BIRD,
        services::address_is_announced_by_nodes_with_ready_endpoints: BIRD,
        failures::restarts_lose_no_packet: BIRD,
        failures::bird_distinguishes_restarted_daemons_from_lost_nodes: [BIRD[0], NFT],
        failures::frr_distinguishes_restarted_daemons_from_lost_nodes: [FRR[0], NFT],
        failures::slow_disk_does_not_stop_bfd: [BIRD[0], Need::Program("strace")],
        failures::lost_connection_ends_after_the_hold_time: [BIRD[0], NFT],
        failures::sessions_require_the_password_and_the_ttl: [BIRD[0], NFT],
        malformed::malformed_messages_end_only_the_session: [],
        failures::passive_nodes_connect_while_the_port_is_in_use: BIRD,
        lifecycle::bird_keeps_routes_through_reboots_and_reloads: BIRD,
        lifecycle::frr_keeps_routes_through_reboots_and_reloads: FRR,
        lifecycle::passive_node_returns_after_a_restart_and_a_reboot: FRR,
        lifecycle::bird_removes_routes_of_nodes_that_leave: BIRD,
        lifecycle::frr_removes_routes_of_nodes_that_leave: FRR,
        lifecycle::another_address_of_the_router_keeps_the_routes: BIRD,
        links::bird_reaches_pods_over_an_unnumbered_link: BIRD,
        links::frr_reaches_pods_over_an_unnumbered_link: FRR,
        links::next_hops_and_the_session_follow_the_addresses_of_the_link: BIRD,
        links::session_without_routes_is_a_problem: BIRD,
        links::node_without_pods_rejects_packets_to_its_cidrs: BIRD,
    ]
}
