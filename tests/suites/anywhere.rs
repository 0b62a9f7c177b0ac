//! Hosts with changing addresses, lost hosts, and public addresses. The suite `relays` has the
//! cases that need WireGuard.

mod electors;
mod evidence;
pub mod families;
mod home_lab;
mod links;
mod public_addresses;
mod vpn;

use lab::overlay::NEEDS;
use lab::releases::PREVIOUS;
use lab::{Case, Need, cases, nat};

pub use self::public_addresses::{expect_connectivity, sites_are_connected};

const ETHTOOL: [Need; 1] = [Need::Program("ethtool")];

pub fn cases() -> Vec<Case> {
    cases![
        [&NEEDS[..], &nat::NEEDS].concat();
        electors::role_follows_the_node_when_its_address_changes,
        electors::lost_elector_is_replaced_and_returns,
        electors::three_electors_are_chosen_automatically_until_set_by_hand,
        evidence::busy_port_is_not_taken_for_a_closed_one,
        evidence::stopped_elector_is_not_blamed_on_a_port_or_key,
        evidence::private_token_address_on_a_cloud_server_is_reported,
        families::single_stack_hosts_join_a_dual_stack_host,
        families::hosts_with_private_ipv4_use_ipv6,
        families::missing_family_fails_join_unless_the_issuer_is_dual_stack,
        home_lab::commands_suggest_the_docker_driver_and_dns_option: lab::docker::NEEDS,
        home_lab::init_suggests_block_unencrypted_if_encryption_is_required,
        links::peer_stays_in_a_recreated_vpn_without_daemon_and_table: lab::vpn::NEEDS,
        links::host_sends_nothing_outside_for_an_address_of_no_node: lab::vpn::NEEDS,
        links::peer_stays_in_an_ipv6_vpn: lab::vpn::NEEDS,
        links::kubernetes_node_waits_for_its_vpn_also_after_a_restart: lab::vpn::NEEDS,
        links::upgrade_and_return_over_a_vpn_lose_nothing: [&lab::vpn::NEEDS[..], &[Need::Release(PREVIOUS)]].concat(),
        links::moved_host_sends_nothing_until_a_peer_answers,
        links::running_node_keeps_its_private_address_and_doctor_says_how_to_change_it,
        public_addresses::sites_are_connected_without_encryption: ETHTOOL,
        public_addresses::dns_name_follows_the_first_hosts_changing_address: ETHTOOL,
        public_addresses::nat_is_named_as_the_cause,
        public_addresses::nodes_of_kubernetes_use_external_ips: ETHTOOL,
        vpn::traffic_stays_in_the_vpn_and_hosts_boot_without_it: lab::vpn::NEEDS,
        vpn::single_address_vpn_confines_traffic_but_allows_other_routes: lab::vpn::NEEDS,
        vpn::containers_keep_the_internet_during_an_outage: lab::vpn::NEEDS,
        vpn::small_mtu_is_reported: lab::vpn::NEEDS,
        vpn::laptop_is_not_tied_to_its_vpn: lab::vpn::NEEDS,
        vpn::tailscale_connects_but_does_not_tunnel_through_the_overlay: lab::vpn::NEEDS,
        vpn::tailscale_does_not_tunnel_through_wireguard: [&lab::vpn::NEEDS[..], &[Need::Link("wireguard")]].concat(),
        vpn::other_vpns_leave_the_mark_of_tailscale_alone: lab::vpn::NEEDS,
        vpn::init_avoids_the_tailscale_range: lab::vpn::NEEDS,
    ]
}
