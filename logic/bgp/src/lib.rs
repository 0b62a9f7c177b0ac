//! A BGP speaker (RFC 4271) that announces routes and ignores the routes its peers send.
//!
//! This crate is a state machine without I/O: it opens no socket and reads no clock. Its caller,
//! the *driver*, opens the connection that [`Session::state`] requires, passes in received bytes
//! with the current time, and sends [`Session::output`].
//!
//! # Layout
//! In reading order; each module uses only those listed after it.
//!
//! - [`session`]: the session with one peer; starts with its state diagram
//! - [`open`]: the OPEN message and the capabilities in it
//! - [`update`]: UPDATE messages: announced, withdrawn and received routes
//! - [`message`]: the message header, and messages that have no module of their own
//! - [`notification`]: errors that end a session
//! - [`bfd`]: path failure detection, independent of the modules above
//! - [`wire`]: encoding and decoding of integers and prefixes

pub mod bfd;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod message;
pub mod notification;
pub mod open;
pub mod session;
pub mod update;
pub mod wire;

pub use bfd::{BfdSession, BfdState};
pub use feature_types::bgp::Community;
pub use notification::Notification;
pub use session::{Failure, Routes, Session, SessionState, Settings};
