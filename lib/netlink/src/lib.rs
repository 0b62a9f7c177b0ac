//! Access to the kernel: links, addresses, routes, nftables, network namespaces and sysctls.
//!
//! All functions block. The documentation of each request names the equivalent `ip`, `bridge`,
//! `nft`, `tc` or `wg` command. The crate does not depend on CNI and contains no policy. A function
//! that returns a [`Result`] fails with the error of the kernel or the socket; its documentation
//! names only special cases.
//!
//! A [`Handle`] is a netlink socket in one network namespace. It executes [`Request`]s, which the
//! modules of their objects create ([`link`], [`address`], [`route`]), several of them in one
//! system call. nftables has a separate handle with atomic transactions: [`nft`].
//!
//! # Layout
//!
//! - `handle`: [`Handle`], all queries
//! - [`link`], [`address`], [`route`], `rule`, `nexthop`, `multipath`, `neighbour`, `fdb`: objects
//!   of `ip` and `bridge`
//! - [`tc`]: queueing disciplines and redirection
//! - [`nft`]: tables, chains, rules, sets and transactions
//! - [`nflog`]: packets that rules log; [`nfqueue`]: those that they hold
//! - [`conntrack`]: conntrack entries
//! - [`wireguard`]: keys and peers of WireGuard devices
//! - [`ethtool`]: the offloads of links; [`xfrm`]: IPsec policies
//! - [`multihoming`]: a second interface of a container in the subnet of its first one
//! - [`features`]: probes for kernel features
//! - `monitor`, `wait`: notifications about changes
//! - [`netns`], [`sysctl`], [`tap`], [`device`]: what the kernel provides as files
//! - `error`, `remedy`: errors
//! - [`raw`]: dumps for the crate `foreign-rules`
//! - `request`, `socket`, `generic`, `attributes`: encoding, transport and parsing of netlink
//!   messages

pub mod address;
mod attributes;
pub mod conntrack;
pub mod device;
mod error;
pub mod ethtool;
mod fdb;
pub mod features;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod generic;
mod handle;
pub mod link;
mod monitor;
pub mod multihoming;
mod multipath;
mod neighbour;
pub mod netns;
mod nexthop;
pub mod nflog;
pub mod nfqueue;
pub mod nft;
pub mod raw;
mod remedy;
mod request;
pub mod route;
mod rule;
mod socket;
pub mod sysctl;
pub mod tap;
pub mod tc;
mod wait;
pub mod wireguard;
pub mod xfrm;

pub use address::{Address, LeasedAddress};
pub use base::Mac;
pub use error::{Error, Result};
pub use fdb::FdbEntry;
pub use handle::Handle;
pub use link::{Link, LinkSettings};
pub use monitor::{Event, Monitor};
pub use neighbour::{Neighbour, Reachability, Solicitation};
pub use nexthop::Nexthop;
pub use remedy::netlink_problem;
pub use request::Request;
pub use route::{RejectRoute, RejectType, ResolvedRoute, Route, RouteFilter};
pub use rule::{DestinationRule, MarkRule, SourceRule};
