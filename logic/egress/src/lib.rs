//! Decides which source address the pods of annotated Services use for connections that leave the
//! cluster. This crate does no I/O.
//!
//! ```text
//! ApiService ──▶ Service ──▶ Plan: a Handling for each pod, the Gateways, and Reports
//!      selected pods, Placements ──┘
//! ```
//!
//! # Terms
//! - *egress address*: an address of a Service with the annotation [`ANNOTATION`]
//! - *holder*: the node that answers ARP or NDP for an egress address, and SNATs pod traffic to
//!   that address
//! - *gateway*: an egress address, used as the next hop by a node that doesn't hold it
//! - *slot*: a gateway's node-local number, used in its packet mark and routing table ID
//!
//! # Layout
//! - `plan`: [`Plan`], the entry point
//! - `treatment`: how a node handles a pod's connections
//! - `exclusions`: the destinations that a Service exempts with [`EXCLUDE_ANNOTATION`]
//! - `service`: Services, in the API server's format and in parsed form
//! - `problem`: reasons why a Service doesn't work as its owner intended

mod constants;
mod exclusions;
mod plan;
mod problem;
mod service;
#[cfg(test)]
mod tests;
mod treatment;

pub use constants::{ANNOTATION, EXCLUDE_ANNOTATION, MAX_SLOT};
pub use exclusions::Exclusions;
pub use plan::{Gateway, Placement, Plan, Report, Selections};
pub use problem::{EgressProblem, ExclusionError};
pub use service::{ApiService, Service};
pub use treatment::{Handling, Treatment};
