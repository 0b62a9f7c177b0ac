//! Decides from which address the pods of annotated Services connect to the outside. It does no
//! I/O.
//!
//! ```text
//! ApiService ──▶ Service ──▶ Plan: a Handling for each pod, the Gateways, and Reports
//!      selected pods, Placements ──┘
//! ```
//!
//! # Terms
//! - *egress address*: an address of a Service with the annotation [`ANNOTATION`]
//! - *holder*: the node that answers ARP or NDP for an egress address, and translates to it
//! - *gateway*: an egress address as the next hop of a node that does not hold it
//! - *slot*: the number of a gateway on one node, which is part of its packet mark and of the
//!   number of its routing table
//!
//! # Layout
//! - `plan`: [`Plan`], the entry
//! - `treatment`: what a node does with the connections of a pod
//! - `exclusions`: the destinations that a Service exempts with [`EXCLUDE_ANNOTATION`]
//! - `service`: the Services, as the API server sends them and as they are used
//! - `problem`: why a Service does not have the effect that its owner wants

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
