//! The packages on machines with systemd: `make test-systemd`.

mod cluster;
mod compose;
mod docker_units;
mod encryption;
mod examples;
mod firewalls;
mod host;
mod lifecycle;
mod names;
mod nat;
mod projects;
mod provision;
mod publishing;
mod restrictions;
mod runtimes;
mod sentinel;
mod shutdown;
mod tailnet;
mod tutorial;
mod unit;
mod vpn;
mod vpn_ports;

use lab::releases::PREVIOUS;
use lab::{Case, Need, cases, systemd};

pub fn cases() -> Vec<Case> {
    let mut cases = cases![
        [systemd::NEED, Need::Variable(host::RELEASE), Need::Link("vxlan")];
        cluster::three_nodes_follow_readme,
        names::dns_sockets_survive_reloads_restarts_and_crashes,
        unit::broken_daemon_delays_no_boot_and_is_restarted_forever,
        unit::refused_removal_of_the_rpm_leaves_the_service,
        restrictions::ports_below_1024_and_bgp_options_work,
        restrictions::directories_work_or_have_a_remedy,
        restrictions::credentials_work_or_have_a_remedy,
    ];
    cases.extend(cases![
        [systemd::NEED, Need::Variable(host::RELEASE), Need::Link("vxlan"), Need::Program("bird")];
        shutdown::router_removes_the_routes_at_a_shutdown_only,
    ]);
    cases.extend(cases![
        [Need::Variable(runtimes::SYSTEM), Need::Variable(runtimes::CURRENT_DOCKER), Need::Link("vxlan")];
        docker_units::current_docker_and_heddle_stop_independently,
        docker_units::debian_docker_and_heddle_stop_independently,
        docker_units::containers_survive_the_upgrade: [Need::Release(PREVIOUS)],
        docker_units::containers_survive_the_upgrade_of_the_package: [Need::Release(PREVIOUS), Need::Variable(host::RELEASE)],
    ]);
    cases.extend(cases![
        [Need::Variable(firewalls::SYSTEM), Need::Variable(host::RELEASE), Need::Link("wireguard")];
        encryption::public_hosts_encrypt_without_a_flag,
        encryption::config_set_enables_encryption_behind_ufw,
    ]);
    cases.extend(cases![
        [Need::Variable(runtimes::CURRENT_DOCKER), Need::Link("vxlan"), Need::Release(PREVIOUS)];
        lifecycle::cluster_is_upgraded_under_traffic_and_uninstalled,
        lifecycle::lost_peer_fails_every_run_until_it_returns,
        lifecycle::killed_upgrade_is_finished_by_the_next_run,
        lifecycle::unfinished_upgrade_requires_a_peer_until_it_is_forgotten,
        lifecycle::unsupported_release_is_upgraded_only_without_containers,
        lifecycle::refused_upgrade_changes_nothing,
        lifecycle::operators_changes_survive_upgrade_and_uninstall,
        lifecycle::init_is_brief_unless_it_is_verbose,
        lifecycle::daemon_outside_the_unit_is_neither_started_nor_stopped,
    ]);
    cases.extend(nat::cases());
    cases.extend(runtimes::cases());
    cases.extend(compose::cases());
    cases.extend(provision::cases());
    cases.extend(sentinel::cases());
    cases.extend(tutorial::cases());
    cases.extend(examples::cases());
    cases.extend(vpn::cases());
    cases.extend(firewalls::cases());
    cases.extend(vpn_ports::cases());
    cases.extend(publishing_cases());
    cases
}

fn publishing_cases() -> Vec<Case> {
    let machines = || {
        lab::publishing::NEEDS
            .into_iter()
            .chain(publishing::MACHINES)
    };
    let mut cases = cases![
        machines();
        publishing::downloads::broken_downloads_change_nothing,
        publishing::downloads::each_shell_and_downloader_installs,
        publishing::downloads::interrupted_download_leaves_nothing,
        publishing::downloads::temporary_directories_may_be_noexec,
        publishing::downloads::truncated_script_runs_nothing,
        publishing::downloads::unsuitable_machine_or_server_changes_nothing,
        publishing::downloads::release_url_variable_selects_the_server,
        publishing::joining::one_piped_command_installs_and_joins,
    ];
    // With an address, `heddle init` names no files.
    if xtask::destination::repository().is_none() {
        cases.extend(cases![machines(); publishing::joining::copied_files_install_and_join]);
    }
    cases.extend(cases![
        lab::publishing::NEEDS;
        publishing::registry::image_has_both_architectures_and_the_chart_names_it,
        publishing::registry::published_version_is_not_replaced,
        publishing::registry::refusals_push_nothing,
    ]);
    cases
}
