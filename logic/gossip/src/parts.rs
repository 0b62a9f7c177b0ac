//! The state of the [machine](crate::machine), with one type for each concern.
//!
//! A part only changes its own fields and whatever its caller passes in; it has no access to the
//! machine. It returns decisions, which the machine carries out.

pub mod address_tests;
pub mod change;
pub mod checks;
pub mod conflicts;
pub mod coordinator;
pub mod discovery;
pub mod installation;
pub mod nat;
pub mod outbox;
pub mod outdated;
pub mod roster;
pub mod rounds;
pub mod seats;
pub mod sender;
