//! Code shared by policies and networks for applying compiled rules.
//!
//! - [`compiled`], [`grants`]: write the rules and the resolved addresses to an nftables table
//! - [`ConnectionEnforcer`]: ends existing connections that new rules refuse
//! - [`SharedAnswerStore`]: the DNS answers on which rules with domain names depend
//!
//! The `policy` crate defines the terms for rules, and `domain_rules` the terms for grants.

mod answer_store;
pub mod compiled;
mod connections;
pub mod grants;

pub use self::answer_store::SharedAnswerStore;
pub use self::connections::{Bypass, ConnectionEnforcer};
