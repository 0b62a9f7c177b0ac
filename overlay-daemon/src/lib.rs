//! The node daemon: it programs the kernel so that every pod reaches the pods of all other nodes.
//!
//! # Entry points
//! The features are private. Other crates use [`run`], the one-time operations in [`commands`], and
//! the readers in [`inspect`].
//!
//! # Layout
//! A module uses only those of its own and of later lines. `docs/develop/architecture.md` describes
//! each.
//!
//! - `daemon`: starts the features, and waits for a signal.
//! - The features, each a folder with one `core::Feature`.
//! - The shared parts: `enforcement` (compiled rules), `peers` (the channel to other nodes), `kube`
//!   (the API server), [`nft`] (managed tables), `core` (context, conditions, events, ports, state
//!   files), `system` (helpers).
//!
//! `fuzzing` contains the entry points of the fuzz targets, and `testing` those of the lab. The
//! shipped programs have neither.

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
pub use self::daemon::run;
