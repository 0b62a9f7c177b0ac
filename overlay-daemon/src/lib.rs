//! The Heddle daemon, which runs on every node and programs the kernel so that local pods can reach
//! the pods on all other nodes.
//!
//! The daemon is a set of *features*, such as the overlay, cluster membership, DNS and network
//! policy. Each feature starts its own tasks and publishes its results in a shared state, where
//! other features can watch them. Start reading at `daemon`, which starts the features, and at
//! `overlay`, which sets up the routes and tunnels between nodes.
//!
//! # Entry points
//! The features are private. Other crates call [`run`] to start the daemon, [`commands`] for
//! one-off operations, and [`inspect`] for read-only queries.
//!
//! # Layout
//! The modules are listed from the top layer down, and never depend on a higher layer.
//! `docs/develop/architecture.md` describes each module.
//!
//! - `daemon` starts the features and waits for a signal.
//! - Each feature has its own folder and implements `core::Feature`.
//! - The features share `enforcement` (compiled rules), `peers` (the channel to other nodes),
//!   `kube` (the Kubernetes API), [`nft`] (managed nftables tables), `core` (context, conditions,
//!   events, ports, state files) and `system` (OS helpers).
//!
//! `fuzzing` and `testing` hold the entry points for the fuzz targets and the test lab. Neither is
//! compiled into the shipped binaries.

mod api;
mod bgp;
mod cni;
pub mod commands;
mod core;
mod daemon;
mod diagnostics;
mod dns;
mod egress;
mod enforcement;
mod fast_path;
mod flows;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod gate;
pub mod inspect;
mod join;
mod kube;
mod load_balancer;
mod membership;
mod multicast;
mod names;
mod networks;
pub mod nft;
mod overlay;
mod peers;
mod policy;
mod reachability;
mod relay;
mod services;
mod system;
#[cfg(feature = "testing")]
pub mod testing;

pub use self::core::Exit;
pub use self::daemon::{ConfigFile, run};
