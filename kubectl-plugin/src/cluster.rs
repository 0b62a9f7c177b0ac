//! `kubectl heddle`: runs `heddle` commands on nodes, through the API server.
//!
//! # Layout
//! - `api`, `objects`, `error`: API requests, and the object fields that we use
//! - `daemons`: the DaemonSet's pods
//! - `ends`: pods, Services and addresses on the command line, with their nodes
//! - `questions`: the nodes whose policies apply to a connection
//! - `process`, `channels`: a command in a container, and its WebSocket
//! - `host_pod`: the privileged pod for commands that enter pods' network namespaces
//! - `ui`, `tunnel`: the status page on a loopback port

mod api;
mod channels;
mod daemons;
mod ends;
mod error;
mod host_pod;
mod objects;
mod process;
mod questions;
mod tunnel;
mod ui;

pub use self::api::Api;
pub use self::daemons::{Daemon, Daemons};
pub use self::ends::{Host, Resolver};
pub use self::error::Error;
pub use self::host_pod::HostPod;
pub use self::process::{Output, Process};
pub use self::questions::{Question, TracedPort, policy_questions, trace_operands};
pub use self::ui::Ui;
