//! Egress rules with `domainNames`: dnsmasq behind a translated address, and a fake API server.
//! `tests/kubernetes` has CoreDNS.

mod commands;
mod outages;
mod rules;
pub mod site;

use lab::overlay::NEEDS;
use lab::{Case, Need, cases};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain(["dnsmasq", "dig"].map(Need::Program));
        rules::answers_open_their_addresses_for_the_pod_that_asked,
        rules::only_answers_from_trusted_resolvers_allow_addresses,
        rules::changed_dns_service_is_trusted_before_its_first_answer,
        rules::connections_outlive_the_ttl_but_not_the_name,
        rules::address_stays_open_while_any_rule_allows_it,
        rules::ten_thousand_addresses_displace_no_open_connection,
        outages::dns_and_learned_addresses_do_not_need_the_daemon,
        outages::repairs_of_tables_lose_no_query,
        outages::exit_with_a_busy_thread_loses_no_query: [Need::Program("strace")],
        outages::twenty_restarts_lose_no_query,
        commands::unusable_rules_allow_nothing_and_get_events,
        commands::flows_get_names_from_queued_dns_answers,
        commands::observed_names_become_rules,
    ]
}
