//! nftables over netlink: atomic [`Transaction`]s, and queries.
//!
//! ```no_run
//! use netlink::nft::{Expr, Family, Handle, Hook, Op, Table, Transaction};
//!
//! let table = Table { family: Family::Inet, name: "example" };
//! let mut batch = Transaction::new(table);
//! batch.add_table();
//! batch.add_base_chain("postrouting", Hook::SNAT_POSTROUTING);
//! let from_pods = Expr::source("10.0.0.0/24".parse()?, Op::Equal);
//! batch.add_rule("postrouting", from_pods.then(Expr::masquerade()), None);
//! Handle::new()?.commit(&batch)?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `expr` encodes the expressions of rules; `chain`, `set` and `element` encode the other objects.
//! A [`Transaction`] collects them as messages, which [`Handle::commit`] sends in one batch. A
//! [`Fingerprint`] shows whether a table has changed since we wrote it, and [`Notifications`] say
//! when to check. The ruleset's *generation* is a number that changes with every commit by any
//! program.
//!
//! Kernel side: `net/netfilter/nf_tables_api.c`, `include/uapi/linux/netfilter/nf_tables.h`.

pub(crate) mod chain;
mod deferred_close;
pub(crate) mod element;
mod expr;
mod fingerprint;
mod handle;
pub(crate) mod message;
pub(crate) mod notifications;
pub(crate) mod rule;
mod set;
mod set_typeof;
mod transaction;

pub use base::IpFamily;

pub use self::chain::{Chain, ChainInfo, Hook};
pub use self::element::{Element, Value};
pub use self::expr::concatenation::{Concatenation, KeyPart};
pub use self::expr::dns::{DNS_MARK, DNS_REPEAT_MARK};
pub use self::expr::frame::FrameSource;
pub use self::expr::service::ServiceKey;
pub use self::expr::{Expr, Op};
pub use self::fingerprint::Fingerprint;
pub use self::handle::Handle;
pub use self::message::{Family, Table};
pub use self::notifications::{Notification, Notifications, TablePart};
pub use self::rule::{RuleHandle, RuleInfo};
pub use self::set::{DataMap, DynamicMap, DynamicSet, Key, Type};
pub use self::transaction::{SetChange, Transaction};
