//! The cases of the lab that run parts of the daemon in their own process.
//!
//! They are a separate crate, so that a change of the daemon does not recompile the suites. Each
//! keeps the name of its feature's suite, whose helpers it uses.
#![allow(clippy::print_stdout)]

#[path = "../suites/overlay/drift/changes.rs"]
#[allow(dead_code, reason = "the suite uses the rest")]
mod changes;
mod encryption;
mod etcd;
#[path = "../suites/overlay/drift/listing.rs"]
mod listing;
mod registrations;
#[path = "../suites/compatibility/release.rs"]
#[allow(dead_code, reason = "the suite uses the rest")]
mod release;

use std::process::ExitCode;

use lab::overlay::NEEDS;
use lab::{Case, Need};

fn main() -> lab::Result<ExitCode> {
    let with_etcd = |case: Case, program| {
        let programs = ["etcd", "etcdctl", program].map(Need::Program);
        case.needs(NEEDS).needs(programs)
    };
    let many_nodes = Case::new(
        "scale::simultaneous_registrations_need_few_requests",
        etcd::simultaneous_registrations_need_few_requests,
    );
    let slow_disks = Case::new(
        "failures::slow_disks_only_delay_changes",
        etcd::slow_disks_only_delay_changes,
    );
    let table = Case::new(
        "drift::encryption_table_is_repaired",
        encryption::encryption_table_is_repaired,
    );
    let key = Case::new(
        "state::wireguard_key_is_loaded",
        encryption::wireguard_key_is_loaded,
    );
    lab::main_of_additions([
        ("compatibility", vec![key]),
        (
            "etcd",
            vec![
                with_etcd(many_nodes, "curl"),
                with_etcd(slow_disks, "strace"),
            ],
        ),
        ("overlay", vec![table.needs(NEEDS)]),
    ])
}
