//! What `heddle provision` asks a host, and what the host answers. `provision` and `host-setup` are
//! the two ends of that exchange.
//!
//! - [`facts`]: the output of `heddle facts`
//! - [`differences`]: the options and the output of `heddle differences`
//! - `setting`, `network`: the arguments of `--set` and `--network`

pub mod differences;
pub mod facts;
mod network;
mod setting;

pub use facts::Facts;
pub use network::{InvalidNetwork, WantedNetwork};
pub use setting::{InvalidSetting, Setting};
