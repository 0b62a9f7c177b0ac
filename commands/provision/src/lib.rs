//! `heddle provision`: sets up and upgrades hosts through the user's own `ssh`.
//!
//! A run keeps one root shell open on each host. It gathers every host's [`Facts`], builds a plan,
//! and only then runs `heddle upgrade`, `init` and `join`, one host at a time. It keeps no state: a
//! rerun works out from the facts what is left to do.
//!
//! A *member* is a host that has been admitted to a cluster. The *issuer* is the member that
//! creates the join tokens.
//!
//! # Layout
//! - `run`: the order of the steps, and the output
//! - `plan`: what to do, as a pure function of the facts
//! - `tunnels`: the part of the plan that checks the hosts for WireGuard
//! - `pending`: the message for pairs that are still unencrypted at the end
//! - `host`: the commands that run on a host
//! - `shell`: the connection, and becoming root
//! - `binaries`, `destination`: the local input

mod binaries;
mod destination;
pub mod facts;
mod host;
mod pending;
mod plan;
mod run;
mod shell;
mod tunnels;
mod unlisted_clients;

use std::io::{self, Write};
use std::path::PathBuf;

pub use binaries::Binaries;
use clap::Args;
use destination::Destination;
pub use facts::Facts;
use ipnetwork::IpNetwork;
use node_api::config::PublicAddress;
use node_api::escape;
pub use run::run;
pub use tunnels::MissingTunnels;
pub use unlisted_clients::UnlistedClients;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Debug, Default, Args)]
#[command(after_help = "\
Run this command on any Linux machine, without sudo. It uses your own ssh, and logs in as root or as \
a user who may run sudo. All hosts are checked before any is changed. Then existing nodes are \
upgraded one at a time, and the other hosts join their cluster. Exits with 0 if all hosts run these \
binaries, reach each other, and encrypt all traffic that leaves the trusted networks. After a \
failure or an interruption, run the same command again.

--underlay selects how the hosts reach each other: an interface that has the same name on all of \
them, such as a VPN's wg0, or a range that contains an address of each, such as 10.0.0.0/16. It \
applies to every host that creates or joins the cluster; existing nodes keep their setting. By \
default, each host detects its interface.

Examples:
  # Create a cluster of three hosts
  heddle provision --init host1 host2 root@192.168.1.13
  # Create a cluster over an existing VPN
  heddle provision --init --underlay wg0 host1 host2
  # Add a host to the cluster of host1
  heddle provision host1 host4
  # Upgrade to the binaries in dist/
  dist/heddle provision host1 host2 host3")]
pub struct Options {
    /// A host, as for ssh: [USER@]HOST, an alias from ~/.ssh/config, or ssh://[USER@]HOST[:PORT]
    #[arg(value_name = "DESTINATION", required = true)]
    destinations: Vec<Destination>,
    /// Create a cluster on the first host, unless a listed host already belongs to a cluster
    #[arg(long)]
    init: bool,
    /// Encrypt the traffic between nodes in trusted networks too
    #[arg(long, requires = "init")]
    encrypt: bool,
    /// Do not encrypt traffic between nodes in this network; can be repeated, and replaces the list
    /// on all listed hosts [default: HEDDLE_TRUSTED_NETWORKS, the cluster's list, or else the
    /// private ranges and a VPN's]
    #[arg(long = "trusted-network", value_name = "CIDR", value_delimiter = ',')]
    pub trusted_networks: Option<Vec<IpNetwork>>,
    /// Address range for the containers; at most one each for IPv4 and IPv6 [default: ranges that
    /// the first host does not use]
    #[arg(long = "cidr", value_name = "CIDR", value_delimiter = ',')]
    #[arg(requires = "init")]
    cidrs: Vec<IpNetwork>,
    /// If the first host is behind NAT: the IP address or DNS name at which the others can reach it
    #[arg(long, value_name = "ADDRESS", requires = "init")]
    public_address: Option<PublicAddress>,
    /// Directory with heddle and heddle-cni for the hosts of one architecture; can be repeated
    /// [default: this binary and its heddle-cni]
    #[arg(long, value_name = "DIR")]
    pub binaries: Vec<PathBuf>,
    /// Wait up to this many seconds for each host to become ready and reach its peers
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u32,
    /// Check the hosts and print the plan, without installing anything
    #[arg(long)]
    dry_run: bool,
    /// The value of the global `--underlay` option.
    #[arg(skip)]
    pub underlay: Option<String>,
}

/// Prints progress or a host's output to stderr, escaped, with the host's name on each line.
fn report(host: &Destination, text: &str) {
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        // A closed stderr must not interrupt an upgrade.
        let _ = writeln!(io::stderr(), "{host}: {}", escape(line));
    }
}
