//! Docker's containers on the overlay, with the real dockerd. A case has many steps, because
//! dockerd is slow to start.

mod addresses;
mod crowd;
mod healthy_name;
mod internal;
mod lifecycle;
mod mistakes;
mod names;
pub mod networks;
mod ports;
mod preference;
pub mod site;
mod volumes;

use lab::docker::{self, Release};
use lab::{Case, Need, Result, cases, overlay, resolved};

use self::site::{Resolver, Site};

pub fn cases() -> Vec<Case> {
    let programs = [Need::Program("dig"), Need::Program("curl")];
    let needs = [&overlay::NEEDS[..], &docker::NEEDS, &programs].concat();
    let both = || resolved::NEEDS.into_iter().chain([Release::NEED]);
    cases![
        needs.clone();
        current_one_with_a_remote_resolver: [Release::NEED],
        current_one_with_systemd_resolved: both(),
        debians_with_a_remote_resolver,
        debians_with_systemd_resolved: resolved::NEEDS,
        networks::current_one_isolates_them: both(),
        networks::debians_isolates_them,
        healthy_name::follows_health_in_the_current_one: [Release::NEED],
        healthy_name::debians_follows_health,
        internal::debians_resolves_no_outside_name: resolved::NEEDS,
        addresses::node_without_ipv4_has_containers: [Release::NEED],
        addresses::node_without_ipv6_has_containers: [Release::NEED],
        preference::current_one_prefers_ipv4: [Release::NEED],
        preference::debians_prefers_ipv4,
        crowd::first_queries_succeed_with_the_current_one: both(),
        crowd::first_queries_succeed_with_debians: resolved::NEEDS,
    ]
}

fn current_one_with_a_remote_resolver() -> Result {
    containers_use_the_overlay(Release::Current, Resolver::Remote)
}

fn current_one_with_systemd_resolved() -> Result {
    containers_use_the_overlay(Release::Current, Resolver::Resolved)
}

fn debians_with_a_remote_resolver() -> Result {
    containers_use_the_overlay(Release::Debians, Resolver::Remote)
}

fn debians_with_systemd_resolved() -> Result {
    containers_use_the_overlay(Release::Debians, Resolver::Resolved)
}

fn containers_use_the_overlay(release: Release, resolver: Resolver) -> Result {
    let mut site = Site::new(release, resolver)?;
    site.container_is_connected()?;
    site.mistakes_are_refused()?;
    site.names_resolve_beside_those_of_docker()?;
    site.chosen_server_gets_the_other_queries()?;
    site.second_network_changes_nothing()?;
    site.host_resolves_names()?;
    site.doctor_asks_as_a_container()?;
    site.registration_follows_the_daemon()?;
    site.docker_knows_the_ports()?;
    site.restart_keeps_the_addresses()?;
    site.second_database_is_reported()?;
    site.restarts_keep_containers()?;
    let mut site = site.reboot()?;
    site.removal_leaves_nothing()
}
