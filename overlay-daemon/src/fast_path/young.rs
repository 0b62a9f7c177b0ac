//! The daemon's part in forwarding *young* connections: TCP connections during their first quarter
//! of a second. `bpf/fast_path/young.h` describes the rest.
//!
//! A *pair* is the set of all connections from one client address to one server address and port
//! that share the same NAT and links. Each direction of a pair has a *template*, which holds its
//! cached path. When the programs report a pair as busy, the daemon looks for obstacles, and writes
//! its verdict to both templates. The daemon normally does nothing for individual connections.
//!
//! When a connection ends or stops being young, the programs *hand it over* to conntrack. They do
//! so with *notices*: crafted TCP segments that bring the conntrack entry up to date.
//!
//! - `pairs`: which pairs have templates, and for how long
//! - `templates`: the maps; `sweeper`: tells the programs to hand connections over to conntrack
//! - `rescue`: updates conntrack if a new rule keeps the programs from doing so
//! - `heartbeat`: ensures that the programs get to run if the daemon is killed

mod heartbeat;
mod pairs;
mod rescue;
mod sweeper;
mod templates;

pub use self::heartbeat::Heartbeats;
pub use self::pairs::Pair;
pub use self::rescue::{Slots, complete_entries};
pub use self::sweeper::{Sweep, Sweeper};
pub use self::templates::Templates;
