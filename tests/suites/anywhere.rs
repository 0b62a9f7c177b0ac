//! Hosts with changing addresses, lost hosts, and public addresses. The suite `relays` has the
//! cases that need WireGuard.

mod electors;
mod evidence;
pub mod families;
mod home_lab;
mod public_addresses;
mod vpn;

use lab::overlay::NEEDS;
use lab::{Case, Need, cases, nat};

pub use self::public_addresses::{complete_checksums, expect_connectivity, sites_are_connected};

const ETHTOOL: [Need; 1] = [Need::Program("ethtool")];

pub fn cases() -> Vec<Case> {
    cases![
        [&NEEDS[..], &nat::NEEDS].concat();
        electors::seat_follows_the_node_and_not_its_address,
        electors::lost_elector_is_replaced_and_returns,
        electors::nodes_choose_three_until_the_operator_does,
        evidence::busy_port_is_not_taken_for_a_closed_one,
        evidence::stopped_elector_is_no_port_and_no_key,
        evidence::private_token_of_a_cloud_server_is_named,
        families::host_with_both_connects_those_with_one,
        families::hosts_with_private_ipv4_use_ipv6,
        families::missing_family_is_named_or_served_by_the_issuer,
        home_lab::driver_and_dns_option_are_named: lab::docker::NEEDS,
        home_lab::early_barrier_is_named,
        public_addresses::sites_are_connected_without_encryption: ETHTOOL,
        public_addresses::name_follows_the_router_of_the_first_host: ETHTOOL,
        public_addresses::nat_is_named_as_the_cause,
        public_addresses::nodes_of_kubernetes_use_external_ips: ETHTOOL,
        vpn::traffic_stays_inside_and_a_boot_needs_no_vpn: lab::vpn::NEEDS,
        vpn::single_address_is_confined_but_routes_of_others_work: lab::vpn::NEEDS,
        vpn::containers_keep_the_internet_during_an_outage: lab::vpn::NEEDS,
        vpn::small_mtu_and_missing_underlay_are_reported: lab::vpn::NEEDS,
        vpn::laptop_is_not_tied_to_its_vpn: lab::vpn::NEEDS,
        vpn::tailscale_connects_but_does_not_tunnel_through_the_overlay: lab::vpn::NEEDS,
        vpn::tailscale_does_not_tunnel_through_wireguard: [&lab::vpn::NEEDS[..], &[Need::Link("wireguard")]].concat(),
        vpn::other_vpns_leave_the_mark_of_tailscale_alone: lab::vpn::NEEDS,
        vpn::ranges_avoid_that_of_tailscale: lab::vpn::NEEDS,
    ]
}
