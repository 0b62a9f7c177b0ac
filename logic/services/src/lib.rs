//! Compiles Services and EndpointSlices into nftables set elements. This crate does no I/O.
//!
//! ```text
//! API objects ──▶ Service, Slice ──▶ Compiler ──▶ a Route for each Frontend ──▶ Elements
//!                   Environment ───────┘
//! ```
//!
//! The cost of a change is proportional to the size of the affected Service. The elements depend
//! only on the current objects, with one exception: if two Services claim the same frontend, the
//! first keeps it.
//!
//! # Terms
//! - *frontend*: an address, protocol and port of a Service. Its *route* says where new connections
//!   go.
//! - *claim*: the route that a Service wants for a frontend. If there are several claims, the
//!   *owner*'s claim applies. A *step* sets or removes one claim.
//! - *element*: an entry of an nftables set or map; *shared* if several routes can need it. Sizes
//!   and budgets are numbers of elements.
//! - *slot*: a position in a list of endpoints. A new connection draws random slots below the
//!   list's size until one is occupied.
//! - *environment*: this node and its cluster
//!
//! # Layout
//! - [`api`], `model`: the objects as the API server sends them, and what is kept of them
//! - `store`: all objects, and which nodes can serve an address
//! - `endpoints`: which endpoints a port uses
//! - `frontends`: the addresses and ports of a Service, with their routes
//! - `control_plane`: which Service may have the address of an API server
//! - `compiler`, `claims`: incremental updates, and the owner of each frontend
//! - `budget`, `backlog`: each namespace's share of the elements and of the processing time
//! - `route`, `element`: the results
//! - `extract`: one Service for a listing, with the reasons for unused endpoints

pub mod api;
mod backlog;
mod budget;
mod claims;
mod compiler;
mod control_plane;
mod element;
mod endpoints;
mod extract;
mod frontends;
mod model;
mod problem;
mod route;
mod settings;
mod store;
#[cfg(test)]
mod tests;

pub use budget::Limits;
pub use compiler::{Changes, Compiler, HealthCheck};
pub use element::{Element, Group, MAX_ENDPOINTS, Parameter};
pub use extract::{Extract, PortUse, Unused};
pub use model::{
    Endpoint, Environment, Key, PortSpec, Protocol, Service, ServicePort, Slice, TrafficPolicy,
    is_host, namespace_of, within,
};
pub use problem::ServiceProblem;
pub use route::{Frontend, FrontendKind, OtherPorts, Route};
pub use settings::{Conntrack, Settings};
pub use store::{Served, Store};
