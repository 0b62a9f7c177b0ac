//! Recorded connections, and the maps, previews and policy suggestions derived from them.
//!
//! This crate is pure: it accesses neither the API nor the kernel.
//!
//! # Layout
//! In reading order; each module uses only those listed after it.
//!
//! - `suggestion`: [`Suggestion`], NetworkPolicies that allow what was observed
//! - `preview`: [`Preview`], the flows whose verdict a [`Proposal`] (`proposal`) would change;
//!   `replay` and `decision` compute the verdicts
//! - `basis`: [`Basis`], the period that the records cover, and their gaps; `wording`: phrases for
//!   its messages
//! - `objects`: [`Objects`], the current namespaces, policies and nodes; `cluster_facts`:
//!   [`ClusterFacts`], the other inputs that suggestions need
//! - `question`: [`Question`], a connection that `heddle trace` asks about
//! - `map`: [`Map`], the flows grouped by workload
//! - `workload`: [`Group`], clients or servers that belong together
//! - `merge`: [`merge()`], combines each node's [`NodeReport`] (`node_report`) into the cluster's
//!   flows; `tenancy`: [`Tenancy`]
//! - `history`: [`History`], the flows of one node in bounded memory
//! - `filter`: [`Filter`], which flows are listed; `subject`: [`Subject`], an object as kubectl
//!   names it
//! - `text`: the parts of a flow as text
//! - `listing`: [`Listing`], the flows of some nodes and what is missing from them
//! - `flow`: [`Flow`], the connections between one client and one port of a server
//! - `end`: [`End`], a client or a server with its names
//! - `sighting`: [`Sighting`], a connection as the kernel reports it

mod basis;
mod cluster_facts;
mod decision;
mod end;
mod filter;
mod flow;
mod history;
mod listing;
mod map;
mod merge;
mod node_report;
mod objects;
mod preview;
mod proposal;
mod question;
mod replay;
mod sighting;
mod subject;
mod suggestion;
mod tenancy;
mod text;
mod wording;
mod workload;

pub use basis::{Basis, MIN_PERIOD};
pub use cluster_facts::{ClusterFacts, Entrance};
pub use end::{End, Pod, Workload};
pub use filter::{Filter, InvalidFilter};
pub use flow::{Flow, Reason, Service, Verdict};
pub use history::History;
pub use listing::{Coverage, Departure, Gap, Listing, MissingNode};
pub use map::Map;
pub use merge::{Tenancies, merge};
pub use node_report::{CLOCK_TOLERANCE, NodeReport, shifted};
pub use objects::Objects;
pub use preview::{Change, Preview};
pub use proposal::{AnyPolicy, InvalidProposal, Proposal};
pub use question::{Answer, Question};
pub use sighting::{Outcome, Sighting};
pub use subject::{InvalidSubject, Subject};
pub use suggestion::{SuggestedPolicy, Suggestion};
pub use tenancy::Tenancy;
pub use workload::Group;
