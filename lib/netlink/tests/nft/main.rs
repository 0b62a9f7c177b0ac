//! nftables: compares transactions and queries with the `nft` program.
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

mod atomic;
mod elements;
mod fingerprints;
mod lists;
mod rules;
#[path = "../common/sandbox.rs"]
mod sandbox;
mod text;
mod tools;

use std::process::ExitCode;

/// The cases of one module, named after their functions.
macro_rules! cases {
    ($module:ident, $($case:ident),*) => {
        [$((concat!(stringify!($module), "::", stringify!($case)), $module::$case as fn())),*].to_vec()
    };
}

fn main() -> ExitCode {
    let cases = [
        cases!(
            text,
            base_chains_have_the_requested_hook,
            bridge_table_filters_frames,
            service_maps_translate_addresses_and_ports,
            elements_of_each_key_type_match_nft,
            comments_of_the_maximum_length_are_displayed
        ),
        cases!(
            rules,
            address_expressions_match_nft,
            network_expressions_match_nft,
            set_and_map_lookups_match_nft,
            metadata_expressions_match_nft,
            statements_match_nft
        ),
        cases!(
            atomic,
            failed_transaction_changes_nothing,
            errors_name_modules_that_may_be_missing,
            errors_name_the_object,
            deleted_objects_no_longer_exist,
            adding_existing_objects_keeps_them,
            transaction_for_another_generation_fails,
            commit_with_retry_refills_after_a_concurrent_change,
            commit_with_retry_gives_up_after_20_attempts,
            commit_with_retry_returns_other_errors_at_once,
            handle_changes_the_namespace_in_which_it_was_opened,
            more_errors_than_the_receive_buffer_holds_are_one_error,
            closing_a_handle_does_not_wait_for_rcu
        ),
        cases!(
            elements,
            element_is_found_by_key,
            elements_are_listed_with_comments_and_values,
            keys_are_parsed_by_type,
            thousands_of_elements_fit_one_transaction
        ),
        cases!(
            fingerprints,
            dump_and_transaction_have_the_same_fingerprint,
            large_set_is_read_while_other_tables_change,
            only_counters_and_dynamic_elements_may_differ
        ),
        cases!(
            lists,
            chain_info_contains_the_drop_policy,
            chains_of_other_tables_are_not_listed,
            chain_use_count_includes_rules_and_jumps,
            rules_of_other_programs_are_parsed,
            rules_are_listed_in_order_with_comments,
            a_thousand_rules_and_chains_are_listed
        ),
    ];
    sandbox::main(cases.concat(), &["ip", "nft"], |_| None)
}
