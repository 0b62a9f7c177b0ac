//! `kubectl heddle`, for Linux, macOS and Windows. `heddle` contains it too.
//!
//! - `cli`: the command line, and the nodes for each command
//! - `takeover`: what would change if Heddle replaced kube-proxy
//! - `cluster`: pods, Services and commands in containers, through the API server

mod cli;
mod cluster;
mod takeover;

pub use cli::{CheckTakeover, is_called, run};
pub use takeover::Report as TakeoverReport;
