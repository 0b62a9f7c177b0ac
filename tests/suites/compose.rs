//! Compose projects with the current Docker: compared with Docker's bridge driver, and with real programs in their containers.

mod differential;
mod facts;
mod programs;
mod project;
mod site;

use lab::docker::{self, Release};
use lab::{Case, Need, cases, overlay};

pub fn cases() -> Vec<Case> {
    let programs = [Release::NEED, Need::Program("docker-compose")];
    let needs = [&overlay::NEEDS[..], &docker::NEEDS, &programs].concat();
    cases![
        needs.clone();
        differential::project_on_one_host_equals_the_bridge,
        differential::project_on_three_hosts_equals_the_bridge,
        differential::many_projects_on_one_host_equal_the_bridge,
        differential::many_projects_on_three_hosts_equal_the_bridge,
        programs::nginx_keeps_its_upstreams_on_other_hosts: [Need::Program("nginx")],
        programs::traefik_finds_the_port: [Need::Program("traefik")],
        programs::postgresql_admits_clients_by_name: [Need::Program(programs::POSTGRES)],
    ]
}
