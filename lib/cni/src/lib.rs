//! The CNI protocol for plugins and for container runtimes.
//!
//! A plugin implements [`Plugin`] and calls [`run`], which validates the environment and the
//! configuration, passes them to the plugin as a [`Call`], and prints exactly one JSON document in
//! the requested CNI version. A runtime uses [`runtime::Runtime`].
//!
//! Specification: <https://github.com/containernetworking/cni/blob/main/SPEC.md>, versions 0.1.0 to
//! 1.1.0. "The reference" means the Go implementation: `libcni` and `pkg/skel` in that repository,
//! and the plugins at <https://github.com/containernetworking/plugins>.
//!
//! "Network" has two meanings here. In CNI, it is what a configuration list (conflist) describes. A
//! container's [`networks`], on the other hand, are named groups of containers that may reach each
//! other. An *internal* network gives no access to anything outside the group.
//!
//! # Layout
//!
//! Plugin side:
//! - `serve`: [`Plugin`], [`run`] and the dispatch of commands
//! - `environment`: environment variables and call validation
//! - `call`, `command`, `attachment`: [`Call`], with its [`Command`] and [`Attachment`]
//! - `conf`: the network configuration
//! - `args`: `CNI_ARGS`
//! - `result`: the ADD result, in each version's format
//! - [`delegate`]: calling other plugins, usually for IPAM
//! - `gained_keys`: keys added to the configuration after ADD, which CHECK ignores
//! - [`identity`]: names and labels of an attachment's kernel objects
//! - [`in_place`]: files that are modified in place
//!
//! Runtime side:
//! - [`runtime`]: conflists, plugin chains and cached results
//! - [`netavark`]: the network driver for podman 5, which runs a plugin chain
//! - `exec`: executing a plugin; also used for delegation
//!
//! Shared:
//! - `error`: [`Error`] and its codes
//! - [`networks`]: a container's networks; [`admission`], [`daemon`]: requests to the daemon
//! - `version`: protocol versions
//! - `names`, `cidr`: validation of names and addresses
//! - `go_json`: Go-compatible JSON deserialization
//! - [`resolv_conf`]: a resolv.conf(5) parser
//! - [`files`]: atomic file replacement, size-limited reads, and locks
//! - [`clock`]: timestamps that can be compared across calls within one boot

pub mod admission;
mod args;
mod attachment;
mod call;
mod cidr;
pub mod clock;
mod command;
mod conf;
pub mod daemon;
pub mod delegate;
mod environment;
mod error;
mod exec;
pub mod files;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod gained_keys;
mod go_json;
pub mod identity;
pub mod in_place;
mod names;
pub mod netavark;
pub mod network_residents;
pub mod networks;
pub mod resolv_conf;
mod result;
pub mod runtime;
mod serve;
#[cfg(test)]
mod testing;
mod version;

pub use args::CniArgs;
pub use attachment::Attachment;
pub use call::Call;
pub use cidr::{InvalidCidr, parse_cidr};
pub use command::Command;
pub use conf::NetConf;
pub use environment::Env;
pub use error::{Code, Error, Result};
pub use gained_keys::{gained_keys, is_gained_plugin, keys_missing_in};
pub use names::check_interface_name;
pub use result::{AddResult, Dns, Interface, IpConfig, Route};
pub use serve::{Plugin, Reply, format_json, run, serve, warn};
pub use version::{UnknownVersion, Version};
