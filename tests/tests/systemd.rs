//! The packages on machines with systemd: `make test-systemd`.

mod cluster;
mod compose;
mod host;
mod names;
mod nat;
mod projects;
mod restrictions;
mod runtimes;
mod shutdown;
mod unit;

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
    cases.extend(nat::cases());
    cases.extend(runtimes::cases());
    cases.extend(compose::cases());
    cases
}
