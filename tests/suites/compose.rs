//! Compose projects with the current Docker: compared with Docker's bridge driver, and with real
//! programs in their containers.

mod differential;
mod facts;
mod gwbridge;
mod inside;
mod kill_switch;
mod programs;
mod project;
mod site;
mod teams;
mod upgrade;

use lab::docker::{self, Release};
use lab::releases::PREVIOUS;
use lab::{Case, Need, cases, overlay, resolved};

pub fn cases() -> Vec<Case> {
    let programs = [Release::NEED, Need::Program("docker-compose")];
    let needs = [&overlay::NEEDS[..], &docker::NEEDS, &programs].concat();
    cases![
        needs.clone();
        differential::project_on_one_host_equals_the_bridge,
        differential::project_on_three_hosts_equals_the_bridge,
        differential::many_projects_on_one_host_equal_the_bridge,
        differential::many_projects_on_three_hosts_equal_the_bridge,
        inside::containers_look_the_same_as_with_the_bridge_driver,
        inside::extra_bridge_network_works_as_with_the_bridge_driver,
        inside::extra_macvlan_network_works_as_with_the_bridge_driver: [Need::Link("macvlan")],
        inside::extra_ipvlan_network_works_as_with_the_bridge_driver: [Need::Link("ipvlan")],
        inside::container_of_an_overlay_gets_its_gateway_back,
        gwbridge::published_ports_work_with_a_user_created_gwbridge,
        kill_switch::deleted_default_routes_stay_deleted,
        upgrade::previous_containers_keep_their_connections: [Need::Release(PREVIOUS)],
        upgrade::previous_ports_survive_upgrade_and_return: [Need::Release(PREVIOUS)],
        upgrade::restored_container_with_three_networks_restarts,
        programs::nginx_follows_its_upstreams_on_other_hosts: [Need::Program("nginx")],
        programs::nginx_on_the_host_serves_previews: resolved::NEEDS.into_iter().chain([Need::Program("nginx")]),
        teams::second_empty_database_is_refused,
        teams::port_list_changes_while_containers_run,
        teams::services_move_from_swarm_without_a_restart,
        programs::traefik_finds_the_port: [Need::Program("traefik")],
        programs::postgresql_admits_clients_by_name: [Need::Program(programs::POSTGRES)],
    ]
}
