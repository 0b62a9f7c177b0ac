//! Access to the kernel: links, addresses, routes, nftables, network namespaces and sysctls.
//!
//! All functions block. Each request's documentation names the equivalent `ip`, `bridge`, `nft`,
//! `tc` or `wg` command. The crate does not depend on CNI and contains no policy. Any function that
//! returns a [`Result`] can fail with a kernel or socket error, so its documentation only lists
//! special cases.
//!
//! A [`Handle`] is a netlink socket in one network namespace. It executes [`Request`]s, and can
//! send several in one system call. Requests are built by the module for each kind of object
//! ([`link`], [`address`], [`route`]). nftables has a separate handle with atomic transactions: see
//! [`nft`].
//!
//! # Layout
//!
//! - `handle`: [`Handle`] and all queries
//! - [`link`], [`address`], [`route`], `rule`, `nexthop`, `multipath`, `neighbour`, `fdb`: the
//!   objects that `ip` and `bridge` manage
//! - [`tc`]: queueing disciplines and redirection
//! - [`nft`]: tables, chains, rules, sets and transactions
//! - [`nflog`], [`nfqueue`]: packets that firewall rules log or queue to userspace
//! - [`conntrack`]: conntrack entries
//! - [`wireguard`]: WireGuard keys and peers
//! - [`ethtool`]: link offloads; [`xfrm`]: IPsec policies
//! - [`multihoming`]: containers with several interfaces in the same subnet
//! - [`features`]: probes for kernel features
//! - `monitor`, `wait`: change notifications
//! - [`netns`], [`sysctl`], [`tap`], [`device`]: kernel interfaces that use files instead of
//!   netlink
//! - `error`, `remedy`: errors
//! - [`netfilter`]: shared kernel constants
//! - [`raw`]: raw dumps for the `foreign-rules` crate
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
pub mod netfilter;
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
pub use fdb::{FdbEntry, pin_to_port};
pub use handle::Handle;
pub use link::{Link, LinkSettings};
pub use monitor::{Event, Monitor};
pub use neighbour::{ManagedNeighbour, Neighbour, Reachability, Solicitation};
pub use nexthop::Nexthop;
pub use remedy::netlink_problem;
pub use request::Request;
pub use route::{RejectRoute, RejectType, ResolvedRoute, Route, RouteFilter};
pub use rule::{DestinationRule, MarkRule, SelectiveRule, SourceRule};
