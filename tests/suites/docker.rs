//! Docker's containers on the overlay, with the real dockerd. A case has many steps, because
//! dockerd is slow to start. Only the quick case in `stand_in` needs no Docker.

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
pub mod stand_in;
mod volumes;

use lab::docker::{self, Release};
use lab::{Case, Need, Result, cases, overlay, resolved};

use self::site::{Resolver, Site};

pub fn cases() -> Vec<Case> {
    let programs = [Need::Program("dig"), Need::Program("curl")];
    let needs = [&overlay::NEEDS[..], &docker::NEEDS, &programs].concat();
    let both = || resolved::NEEDS.into_iter().chain([Release::NEED]);
    let with_docker = cases![
        needs.clone();
        current_docker_works_with_a_remote_resolver: [Release::NEED],
        current_docker_works_with_systemd_resolved: both(),
        debian_docker_works_with_a_remote_resolver,
        debian_docker_works_with_systemd_resolved: resolved::NEEDS,
        networks::current_docker_isolates_networks: both(),
        networks::debian_docker_isolates_networks,
        healthy_name::current_docker_name_follows_health: [Release::NEED],
        healthy_name::debian_docker_name_follows_health,
        internal::debian_docker_resolves_no_outside_name: resolved::NEEDS,
        addresses::node_without_ipv4_has_containers: [Release::NEED],
        addresses::node_without_ipv6_has_containers: [Release::NEED],
        preference::current_docker_prefers_ipv4: [Release::NEED],
        preference::debian_docker_prefers_ipv4,
        crowd::first_queries_succeed_with_current_docker: both(),
        crowd::first_queries_succeed_with_debian_docker: resolved::NEEDS,
    ];
    let without_docker = cases![overlay::NEEDS; stand_in::driver_connects_and_isolates_containers];
    [with_docker, without_docker].concat()
}

fn current_docker_works_with_a_remote_resolver() -> Result {
    containers_use_the_overlay(Release::Current, Resolver::Remote)
}

fn current_docker_works_with_systemd_resolved() -> Result {
    containers_use_the_overlay(Release::Current, Resolver::Resolved)
}

fn debian_docker_works_with_a_remote_resolver() -> Result {
    containers_use_the_overlay(Release::Debians, Resolver::Remote)
}

fn debian_docker_works_with_systemd_resolved() -> Result {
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
