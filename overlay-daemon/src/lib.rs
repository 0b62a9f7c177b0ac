//! The node daemon: it programs the kernel so that every pod reaches the pods of all other nodes.
//!
//! # Layout
//! A module uses only those of its own and of later lines. `docs/develop/architecture.md` describes each.
//!
//! - [`daemon`]: starts the features, and waits for a signal.
//! - [`controller`]: a separate process, which assigns the addresses of load balancers.
//! - The features, each with one [`core::Feature`]: [`api`], [`flows`](mod@crate::flows), [`join`], [`dns`], [`names`], [`diagnostics`], [`bgp`], [`load_balancer`],
//!   [`services`], [`policy`], [`cni`], [`fast_path`], [`overlay`], [`multicast`], [`membership`].
//! - The shared parts: [`kube`] (the API server), [`nft`] (managed tables), [`core`] (context, conditions, events, ports, state files).
//! - Types and helpers: [`status`], [`config`], [`system`], [`model`].
//!
//! `fuzzing` contains the entry points of the fuzz targets.

pub mod api;
pub mod bgp;
pub mod cni;
pub mod config;
pub mod controller;
pub mod core;
pub mod daemon;
pub mod diagnostics;
pub mod dns;
pub mod fast_path;
pub mod flows;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod join;
pub mod kube;
pub mod load_balancer;
pub mod membership;
pub mod model;
pub mod multicast;
pub mod names;
pub mod nft;
pub mod overlay;
pub mod policy;
pub mod services;
pub mod status;
pub mod system;
