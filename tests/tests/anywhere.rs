//! Hosts with changing addresses, lost hosts, and public addresses. The suite `relays` has the cases that need WireGuard.

mod electors;
mod public_addresses;

use lab::overlay::NEEDS;
use lab::{Case, cases, nat};

pub use self::public_addresses::{expect_connectivity, sites_are_connected};

pub fn cases() -> Vec<Case> {
    cases![
        [NEEDS, nat::NEEDS].concat();
        electors::seat_follows_the_node_and_not_its_address,
        electors::lost_elector_is_replaced_and_returns,
        electors::nodes_choose_three_until_the_operator_does,
        public_addresses::sites_are_connected_without_encryption,
        public_addresses::name_follows_the_router_of_the_first_host,
        public_addresses::nat_is_named_as_the_cause,
        public_addresses::nodes_of_kubernetes_use_external_ips,
    ]
}
