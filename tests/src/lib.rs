//! The lab: virtual nodes, pods and the underlay between them, for tests, the demo and benchmarks.
//!
//! A virtual node ([`Node`]) is a network namespace with a private mount namespace. Only file
//! descriptors refer to them, so the kernel removes everything when the process ends, also after a
//! panic, Ctrl-C or SIGKILL. The host's network, `/etc/cni` and `/var/lib/cni` are never changed,
//! also in a chroot.
//!
//! ```no_run
//! # fn main() -> lab::Result<()> {
//! let node = lab::Node::new("n1")?;
//! let pod = node.pod("web")?; // at /run/netns/web, which only the node sees
//! node.command("ip").args(["link", "add", "cbr0", "type", "bridge"]).ok()?;
//! pod.run(|| std::net::TcpListener::bind("127.0.0.1:80"))?;
//! # Ok(()) }
//! ```
//!
//! # Layout
//!
//! - `case`, `need`, `selection`, `harness`, `time_limit`: test cases, their requirements, and how
//!   they run
//! - `space`: namespaces, the files and programs in them, and those of failed cases
//! - `node`, `netns_state`, `processes`, `cgroups`, `memory_cgroup`: virtual nodes, their pods, PID
//!   namespaces and cgroups
//! - [`systemd`]: machines that boot Debian
//! - `network`, `fabric`, [`vpn`]: links and routes, the underlay, a VPN
//! - `daemon`, `launcher`, `background`: programs and threads in the background
//! - `authority`, `browser`: certificates, Chromium
//! - `programs`, [`find`], [`releases`], [`conf`], `plugins`: programs under test, configurations,
//!   calls of plugins
//! - [`guide`], [`tutorial`], [`headline`]: the commands in the documentation, their output, and
//!   the figures in README
//! - [`chain`], [`whole_chain`], [`leases`]: a chained plugin, the chain of a cluster, many leases
//! - [`overlay`], `busy`, [`shipped`], [`drill`]: nodes with a daemon, their load, its
//!   capabilities, diagnosis of injected faults
//! - [`trust`]: the `trusted_networks` setting, which decides what the daemons encrypt
//! - [`probe`], [`failure`]: packets between namespaces, and why they do not arrive
//! - [`inspect`], [`snapshot`]: the state of a namespace, read by `ip`, `tc` and `nft`
//! - [`podman`], [`kubernetes`], [`ipvs`], [`oci`]: container runtimes, a Kubernetes cluster, its
//!   Services, images
//! - [`publishing`]: a registry and a web server with a release
//! - [`wait`], [`soak`], `random`, [`report`]: conditions, long versions of tests, random numbers,
//!   tables and diagrams

// The lab runs in tests and in the demo, where an unexpected state must end the run.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used
)]

mod authority;
mod background;
mod browser;
mod busy;
mod case;
mod cgroups;
pub mod chain;
pub mod conf;
mod daemon;
pub mod docker;
pub mod drill;
pub mod etcd;
mod fabric;
pub mod failure;
pub mod find;
pub mod guide;
mod harness;
pub mod headline;
pub mod inspect;
pub mod ipvs;
pub mod kubernetes;
mod launcher;
pub mod leases;
mod memory_cgroup;
pub mod nat;
mod need;
mod netns_state;
mod network;
mod node;
pub mod overlay;
mod plugins;
pub mod podman;
pub mod probe;
mod processes;
mod programs;
pub mod publishing;
mod random;
pub mod releases;
pub mod report;
pub mod resolved;
mod selection;
pub mod shipped;
pub mod snapshot;
pub mod soak;
mod space;
pub mod system_bus;
pub mod systemd;
mod time_limit;
pub mod trust;
pub mod tutorial;
pub mod vpn;
pub mod wait;
pub mod whole_chain;

pub use authority::Authority;
pub use background::repeat_during;
pub use browser::Browser;
pub use case::Case;
pub use daemon::{Daemon, Work};
pub use fabric::Fabric;
pub use harness::{Fixture, Suite, main, main_in_order, main_of_additions};
pub use launcher::launch_if_requested;
pub use memory_cgroup::MemoryCgroup;
pub use need::Need;
pub use netns_state::NetnsState;
pub use node::{Node, Pod};
pub use plugins::{
    Call, Effect, Fault, Plugins, Reply, Trace, result_address, send_all, wait_for_deletions,
    with_prev,
};
pub use processes::Processes;
pub use programs::build_programs;
pub use random::{Random, number_in_environment};
pub use snapshot::Snapshot;
pub use space::{Command, Disk, Output, Space};
pub use trust::Trust;
pub use xtask::oci;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// The result of functions in the lab. Its errors are for display only.
pub type Result<T = ()> = anyhow::Result<T>;
