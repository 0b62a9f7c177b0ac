//! Sets up, changes, upgrades and removes Heddle on the host where the command runs.
//!
//! Each command prints its progress as it goes. A command that fails or is killed can be run again.
//! The doc comments of the options, which derive clap's `Args`, are the help texts of `heddle`.
//!
//! *Tunnels* are the node's WireGuard devices. A node is *exposed* if it must encrypt the traffic
//! to all peers (see `node_api::trust`). The *tunnel marker* is a state file that makes the daemon
//! start with tunnels. *The unit* is heddle.service. The *uplink* is the interface through which a
//! node reaches the other nodes. *Electors* are the nodes that vote on which node gets which pod
//! CIDR. A token's *issuer* is the node that created the token.
//!
//! *The example* is conf/heddle.toml, the template for a new configuration file. A configuration
//! *names a cluster* if its `membership` or `electors` differs from the example's, as is the case
//! after `heddle init` or `heddle join`.
//!
//! # Layout
//! In reading order. A module uses only those above it.
//!
//! The host:
//! - `settings`, `verbosity`: the options that the commands share
//! - `process`, `systemd`, `service`: other processes, the units, and stopping the daemon
//! - [`location`]: where the binaries are installed
//! - `old_release`: refuses to replace an unsupported release under running containers
//! - `tunnels`: whether this host can run WireGuard if it needs it
//! - `firewall`: Heddle's rules in ufw and firewalld
//! - [`cleanup`]: removes what the daemon created
//! - `install`: installs the binaries and units, through the `installer` crate
//! - [`config`]: checks and changes the configuration
//!
//! The cluster, through the local daemon:
//! - [`token`], [`electors`], [`gossip_key`], [`forget`]
//!
//! Becoming a node:
//! - `summary`, `readiness`: waits until the node works, and reports the result
//! - `launch`: installs, writes the configuration, and starts the daemon
//! - `ranges`, `draft`: builds the configuration
//! - `init`, `join`: the two commands
//!
//! Later in a node's life:
//! - [`networks`]: creates networks in Docker and podman
//! - `upgrade`, `downgrade`: replace the binaries
//! - `kept_secrets`: finds leftover files that contain a cluster secret
//! - `leave`, `uninstall`: undo `init` and `join`
//! - [`facts`], [`differences`]: describe the host for `heddle provision`

pub mod cleanup;
pub mod config;
pub mod differences;
mod downgrade;
mod draft;
pub mod electors;
pub mod facts;
mod firewall;
pub mod forget;
pub mod gossip_key;
mod init;
mod install;
mod join;
mod kept_secrets;
mod launch;
mod leave;
pub mod location;
pub mod networks;
mod old_release;
mod process;
mod ranges;
mod readiness;
mod service;
mod settings;
mod summary;
mod systemd;
pub mod token;
mod tunnels;
mod uninstall;
mod upgrade;
mod verbosity;

pub use downgrade::Downgrade;
pub use init::Init;
pub use install::{Documents, Install};
pub use join::join;
pub use launch::SetupOptions;
pub use leave::Leave;
pub use settings::{Settings, UNIT_CONFIG};
pub use uninstall::Uninstall;
pub use upgrade::Upgrade;

const VERSION: &str = env!("CARGO_PKG_VERSION");
