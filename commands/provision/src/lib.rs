//! `heddle provision`: brings hosts into the state that its command line describes, through the
//! user's own `ssh`.
//!
//! A *run* is one invocation of that command. It keeps a root shell open on each host. First it
//! gathers the facts of all hosts in parallel, and works out how each host differs from the
//! requested state. Then it builds a plan, and only then executes commands such as
//! `heddle upgrade`, `init`, `join` and `config set`, one host at a time. It stores no state: a
//! second run inspects the hosts to find out what is left to do.
//!
//! # Terms
//! - A host is *listed* if it is named on the command line.
//! - A host has *joined* if it is a node of a cluster, and so a member.
//! - The *issuer* is the member that creates the join tokens.
//! - The *wanted* binaries are the ones that the run installs.
//! - A *pair* is two nodes that exchange traffic.
//! - A host is *exposed* if it must encrypt its traffic to all peers.
//! - A *detour* is a fallback address of the issuer: its IPv6 or public address. A joining host
//!   needs a detour if it cannot reach the address that it tries first.
//!
//! # Layout
//! - `run`: the order of the steps
//! - `summary`, `diagnosis`, `findings`, `pending`: what a run prints at its end
//! - `fleet`: connects to, locks and inspects all hosts
//! - `survey`, `plan`: what is known about each host, and the steps derived from that knowledge
//! - `tunnels`: which hosts will need WireGuard
//! - `host`, `upload`, `lock`: the commands that run on a host; the crate `host-facts` has what
//!   they print
//! - `login`, `shell`, `connection`, `ssh`, `question`: logging in, becoming root, and timeouts
//! - `parallel`, `terminal`: threads, and progress messages
//! - `options`, `binaries`, `destination`: the command line and the local binaries

mod binaries;
mod connection;
mod destination;
mod diagnosis;
mod findings;
mod fleet;
mod host;
mod lock;
mod login;
mod options;
mod parallel;
mod pending;
mod plan;
mod question;
mod run;
mod shell;
mod ssh;
mod summary;
mod survey;
mod terminal;
mod tunnels;
mod upload;

pub use binaries::Binaries;
use destination::Destination;
pub use options::Options;
pub use question::intercept_question;
pub use run::run;

const VERSION: &str = env!("CARGO_PKG_VERSION");
