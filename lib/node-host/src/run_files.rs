//! The files in `run_dir`.

use node_api::config::{PAGE_SOCKET, SOCKET};

use crate::resolver_files::ChosenServers;
use crate::volumes;

/// The lock file that the running daemon holds.
pub const LOCK: &str = "lock";
/// Records how long the calls to the CNI plugins took.
pub const CNI_CALLS: &str = "cni-calls";
/// The daemon writes the response to CNI STATUS here, for the plugins to return.
pub const CNI_STATUS: &str = "cni-status";
/// The control socket of the helper process that keeps the DNS sockets open while the daemon
/// restarts.
pub const DNS_KEEPER: &str = "dns-keeper.sock";
/// The pods whose NetworkPolicies are in force.
pub const ADMITTED_PODS: &str = "pods.json";
/// Lists the eBPF programs that stay attached if a daemon of release 0.7.0 is killed.
pub const STUBS: &str = "fast-path.json";

/// Whether Heddle writes a file of this name. Some state files have a copy in `run_dir` too.
pub fn is_listed(name: &str) -> bool {
    [
        SOCKET,
        PAGE_SOCKET,
        LOCK,
        CNI_CALLS,
        CNI_STATUS,
        DNS_KEEPER,
        ADMITTED_PODS,
        STUBS,
        cni::admission::FILE,
        cni::network_residents::FILE,
        volumes::FILE,
        ChosenServers::FILE,
    ]
    .contains(&name)
}
