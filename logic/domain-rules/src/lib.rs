//! Tracks the DNS names that pods have resolved, for egress rules with domain names. This crate is
//! pure: the daemon passes in the packets, the rules and the time.
//!
//! # Terms
//! - *resolution*: one chain of DNS names that led a pod to an address
//! - *list*: the `domainNames` of one egress rule
//! - *grant*: an element of a kernel set that lets a pod reach an address. Each list's grant is
//!   derived from the matching resolution that expires last. The grant's *number* identifies the
//!   list, and has a bit that is set once the DNS answer has expired; only open connections may use
//!   an expired grant.
//!
//! # Layout
//! - `store`: [`AnswerStore`], the names behind each address that a pod resolved, and the resulting
//!   [`Grant`]s
//! - `grant`: what the kernel stores for a grant
//! - `reply`: extracts DNS messages from a resolver's packets; `stream` reassembles them for TCP
//! - `answer`: the names and addresses in one message

mod answer;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod grant;
mod reply;
mod store;
mod stream;

pub use answer::Answer;
pub use grant::{Grant, GrantChanges};
pub use reply::{Reply, Streams};
pub use store::AnswerStore;

/// The port that DNS resolvers listen on.
pub const PORT: u16 = 53;
