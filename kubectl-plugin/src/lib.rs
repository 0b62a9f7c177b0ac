//! The `kubectl heddle` plugin, for Linux, macOS and Windows. It is also built into `heddle`.
//!
//! - `cli`: the command line, and which nodes each command runs on
//! - `takeover`: what would change if Heddle replaced kube-proxy
//! - `cluster`: access to pods and Services, and running commands in containers, through the API
//!   server

mod cli;
mod cluster;
mod takeover;

pub use cli::{CheckTakeover, is_called, run};
pub use takeover::Report as TakeoverReport;
