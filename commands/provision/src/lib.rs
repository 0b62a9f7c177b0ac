//! `heddle provision`: brings hosts into the state that its command line describes, through the
//! user's own `ssh`.
//!
//! A run keeps one root shell open on each host. It gathers the [`Facts`] and the differences of
//! all hosts at once, builds a plan, and only then runs commands such as `heddle upgrade`, `init`,
//! `join` and `config set`, one host at a time. It keeps no state: a rerun works out from the hosts
//! what is left to do.
//!
//! A *member* is a host that has been admitted to a cluster. The *issuer* is the member that
//! creates the join tokens. The *wanted* binaries are those that the run installs. A *pair* is two
//! nodes that exchange traffic. A host is *exposed* if it must encrypt its traffic to all peers.
//!
//! # Layout
//! - `run`: the order of the steps
//! - `summary`, `diagnosis`, `findings`, `pending`: what a run prints at its end
//! - `fleet`: connects to, locks and inspects all hosts
//! - `survey`, `plan`: what is known about a host, and what to do, as a pure function of that
//! - `tunnels`, `unlisted_clients`: checks that the plan shares with `heddle upgrade`
//! - `host`, `upload`, `lock`: the commands that run on a host
//! - [`facts`], [`differences`]: what those commands print
//! - `login`, `shell`, `connection`, `ssh`, `question`: logging in, becoming root, and timeouts
//! - `parallel`, `terminal`: threads, and progress messages
//! - `options`, `binaries`, `destination`, `setting`, `network`: the local input

mod binaries;
mod connection;
mod destination;
mod diagnosis;
pub mod differences;
pub mod facts;
mod findings;
mod fleet;
mod host;
mod lock;
mod login;
mod network;
mod options;
mod parallel;
mod pending;
mod plan;
mod question;
mod run;
mod setting;
mod shell;
mod ssh;
mod summary;
mod survey;
mod terminal;
mod tunnels;
mod unlisted_clients;
mod upload;

pub use binaries::Binaries;
use destination::Destination;
pub use facts::Facts;
pub use network::WantedNetwork;
pub use options::Options;
pub use question::intercept_question;
pub use run::run;
pub use setting::Setting;
pub use tunnels::MissingTunnels;
pub use unlisted_clients::UnlistedClients;

const VERSION: &str = env!("CARGO_PKG_VERSION");
