//! The command line of `heddle`: arguments, commands and exit codes.
//!
//! clap parses the arguments into a [`Command`], whose `run` method loads the configuration and
//! calls that command's module. Most modules request a document from the daemon's socket or the
//! `diagnosis` crate, and print it with [`Format::print`]. A module's `text` function renders the
//! document for a terminal that is `columns` wide. The `host-setup` crate implements the commands
//! that change the host, and defines their options.
//!
//! The doc comments of the types that derive clap's traits are the help texts.

mod bgp;
mod check;
mod cluster;
mod cnitool;
mod config;
mod controller;
mod daemon;
mod docker;
mod doctor;
mod documents;
mod electors;
mod encryption;
mod events;
mod examples;
mod facts;
mod flows;
mod gc;
mod import;
mod join;
mod log;
mod names;
mod networks;
mod overview;
mod peers;
mod pods;
mod policy;
mod provision;
mod remote;
mod report;
mod services;
mod setup;
#[cfg(test)]
mod snapshots;
mod status;
mod suggestions;
mod token;
mod trace;
mod version;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{env, fs};

use clap::{Parser, Subcommand};
use clap_complete::Shell;
use cli_common::options;
use cli_common::output::{Failure, Format, Result, block_on, print_error, print_verbatim};
use host_setup::{Install, Settings, cleanup, forget};
use local_node::api;

use self::report::ReportScope;

/// Set up, run and troubleshoot the Heddle container network.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100, help_template = overview::help_template())]
#[command(mut_subcommands = examples::add)]
pub struct Cli {
    #[command(flatten)]
    settings: Settings,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Set up, change, repair or upgrade hosts over SSH
    Provision(provision::Options),
    #[command(flatten)]
    Setup(setup::SetupCommand),
    /// Run the node daemon until SIGTERM; pods stay connected after it stops
    Daemon,
    /// Keep the DNS server's sockets open while the daemon restarts; the daemon runs this command
    #[command(hide = true)]
    KeepSockets,
    /// Commands that `kubectl heddle` runs in containers
    #[command(subcommand, hide = true)]
    Remote(remote::Remote),
    /// Assign addresses to Kubernetes LoadBalancer Services; runs until SIGTERM
    Controller(controller::Controller),
    /// Run the network and IPAM driver for Docker until SIGTERM
    Docker(docker::Docker),
    /// Show whether this node is ready and can reach its peers; exits with 0 if it is ready,
    /// otherwise 1
    Status(options::Status),
    /// List the nodes that this node knows, with their state and subnets
    Nodes(Format),
    /// Run status, check, flows or report across all nodes
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// List the containers and pods on this node, with their addresses
    #[command(aliases = ["ps", "containers"])]
    Pods(Format),
    /// List the DNS names of the containers on all nodes, or add or remove a name
    Names(names::Names),
    /// List the networks on all nodes with their containers, or create networks on this host
    Networks(networks::Networks),
    /// Show the path to each peer; exits with 0 if all are established, otherwise 1
    Peers(Format),
    /// Show the BGP sessions; exits with 0 if all are established, otherwise 1
    Bgp(Format),
    /// List the Services that this node implements, or the frontends and endpoints of one Service
    Services {
        /// Show only the Services in this namespace, or a single Service
        #[arg(value_name = "NAMESPACE[/NAME]")]
        scope: Option<String>,
        #[command(flatten)]
        format: Format,
    },
    /// Show the events since the daemon started, oldest first, with suggested fixes
    Events(options::Events),
    /// Show the connections that this node refused; with flow_history, also the allowed connections
    Flows(options::Flows),
    /// Check this node for known causes of lost connectivity; exits with 0 if it finds none
    Doctor(options::Doctor),
    /// Follow a packet hop by hop, and test a TCP port; exits with 0 if the packet arrives (even at
    /// a closed port), or if it leaves this host for an external address that is not tested
    Trace(options::Trace),
    /// Show which NetworkPolicies apply to the pods on this node
    #[command(mut_subcommand("suggest", |suggest| suggest.mut_arg("namespace", |option| option.required_unless_present("all_namespaces"))))]
    Policy(options::Policy),
    /// Test connectivity between two temporary pods, this node and all peers
    Check(options::Check),
    /// List what would change if Heddle replaced kube-proxy; exits with 0 if nothing needs fixing
    CheckTakeover(kubectl_heddle::CheckTakeover),
    /// Remove the leases and interfaces that deleted pods left on this node
    Gc {
        /// Show what would be removed, without removing it
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Save this node's state in an archive for a bug report; secrets are left out
    Report {
        /// Directory to write the archive to
        #[arg(default_value = ".")]
        directory: PathBuf,
    },
    /// Remove a node from the cluster permanently, and release its subnets
    Forget {
        /// Name of the node to remove
        node: String,
        /// Forget the node even if it is connected or unknown
        #[arg(long)]
        force: bool,
        /// Lock the node out, even if it is running, and replace the gossip key on all other nodes
        /// (gossip only)
        #[arg(long)]
        stolen: bool,
    },
    #[command(flatten)]
    Gossip(electors::GossipCommand),
    /// Import the nodes' subnets from another network plugin
    #[command(subcommand)]
    Import(ImportCommand),
    /// Replace this node's WireGuard key, if all connected peers can learn the new one
    RotateKey,
    /// Block unencrypted pod traffic to the peers that need encryption, until the daemon starts
    BlockUnencrypted,
    /// Remove everything that the daemon created on this node
    Cleanup {
        /// Clean up even if the daemon is running
        #[arg(long)]
        force: bool,
        /// Change nothing, but fail if pods would block the cleanup
        #[arg(long)]
        check: bool,
        /// Remove only the guard missing_rules, even if there are pods; the daemon adds it again
        #[arg(long, conflicts_with_all = ["force", "check"])]
        guard: bool,
    },
    /// Install or remove the daemon and the CNI plugins; the plugins go where this host's container
    /// runtimes expect them
    Install(Install),
    /// Attach a network namespace to a network, check it or detach it, as a container runtime does
    Cnitool(cnitool::Cnitool),
    /// Print a shell completion script, for example for /etc/bash_completion.d/heddle
    Completion {
        /// Shell to print the script for
        shell: Shell,
    },
    /// Write the man pages to a directory, for example /usr/local/share/man/man1
    Man {
        /// Directory to write to; it must exist
        directory: PathBuf,
    },
    /// Show, change or check this host's settings
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Describe this host for provisioning tools; needs no daemon, and prints no secrets
    Facts(Format),
    /// Show the versions of this binary and of the running daemon
    Version(Format),
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show each node's state and the peers that it cannot reach; exits with 0 if there is no
    /// problem
    Status(Format),
    /// Check that every node reaches every other node over IPv4 and IPv6; exits with 0 if there is
    /// no problem
    Check(Format),
    /// Show the flows of all nodes, counting each connection once; exits with 1 if a node did not
    /// report
    Flows(options::Flows),
    /// Write the same archive as `heddle report`, and add the state of all other nodes
    Report {
        /// Directory to write the archive to
        #[arg(default_value = ".")]
        directory: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
enum ImportCommand {
    /// Reserve the subnets in flannel's etcd records for the nodes that use them
    FlannelEtcd {
        /// Value of flannel's --etcd-prefix option
        #[arg(long, default_value = "/coreos.com/network")]
        flannel_prefix: String,
        #[command(flatten)]
        format: Format,
    },
}

impl Cli {
    /// Parses the command line, or prints the help or an error and exits.
    pub fn from_arguments() -> Self {
        suggestions::parse(env::args_os().collect()).unwrap_or_else(|error| error.exit())
    }

    pub fn run(self) -> ExitCode {
        if self.command.inspects_kernel() && !nix::unistd::geteuid().is_root() {
            print_error(
                "warning: only root can see and change all of this host's network: run this command with sudo",
            );
        }
        block_on(self.command.run(&self.settings))
    }
}

impl Command {
    /// Whether the command needs root to read or change kernel state. Without root, it would fail
    /// with a kernel error or show incomplete results.
    fn inspects_kernel(&self) -> bool {
        matches!(
            self,
            Self::Doctor(_)
                | Self::Trace(_)
                | Self::Check(_)
                | Self::Pods(_)
                | Self::Gc { .. }
                | Self::Report { .. }
                | Self::Cleanup { .. }
                | Self::BlockUnencrypted
                | Self::Cnitool(_)
        )
    }

    async fn run(self, settings: &Settings) -> Result {
        match self {
            Self::Provision(options) => provision::run(options, settings),
            Self::Facts(format) => facts::run(settings, format).await,
            Self::Setup(command) => command.run(settings).await,
            Self::Gossip(command) => command.run(settings).await,
            Self::Docker(docker) => docker.run(settings).await,
            Self::Networks(networks) => networks.run(settings).await,
            Self::Names(names) => names.run(settings).await,
            Self::Flows(flows) => flows::run(flows, &settings.load_optional()?, "/flows").await,
            Self::Remote(remote) => remote.run(settings).await,
            Self::Daemon => daemon::run(settings).await,
            Self::KeepSockets => {
                overlay_daemon::commands::keep_sockets()?;
                Ok(ExitCode::SUCCESS)
            }
            Self::Controller(controller) => controller.run(&settings.load()?).await,
            Self::Status(options) => status::run(&settings.load_optional()?, options).await,
            Self::Nodes(format) => {
                peers::nodes(&api::status(&settings.load_optional()?).await?, format)
            }
            Self::Cluster(command) => command.run(settings).await,
            Self::Pods(format) => pods::run(&settings.load_optional()?, format),
            Self::Peers(format) => {
                peers::peers(&api::status(&settings.load_optional()?).await?, format)
            }
            Self::Bgp(format) => bgp::run(&settings.load_optional()?, format).await,
            Self::Services { scope, format } => {
                services::run(&settings.load_optional()?, scope, format).await
            }
            Self::Events(options::Events { follow, format }) => {
                events::run(&settings.load_optional()?, follow, format).await
            }
            Self::Doctor(options) => {
                doctor::run(&settings.load_optional()?, &settings.config, options).await
            }
            Self::Trace(options) => trace::run(&settings.load_optional()?, options).await,
            Self::Policy(options) => policy::run(&settings.load_optional()?, options).await,
            Self::Check(options::Check { to, format }) => {
                check::run(&settings.load()?, &to, format).await
            }
            Self::CheckTakeover(check) => check_takeover(check, settings).await,
            Self::Gc { dry_run, format } => gc::run(&settings.load_optional()?, dry_run, format),
            Self::Report { directory } => {
                report::run(&settings.load()?, &directory, ReportScope::ThisNode).await
            }
            Self::Forget {
                node, stolen: true, ..
            } => forget::forget_stolen(&settings.load_optional()?, &node).await,
            Self::Forget { node, force, .. } => {
                forget::forget(&settings.load_optional()?, &node, force).await
            }
            Self::Import(ImportCommand::FlannelEtcd {
                flannel_prefix,
                format,
            }) => import::flannel_etcd(&settings.load()?, &flannel_prefix, format).await,
            Self::RotateKey => encryption::rotate_key(&settings.load_optional()?).await,
            Self::BlockUnencrypted => encryption::block_unencrypted(&settings.load()?),
            Self::Cleanup { check: true, .. } => cleanup::check(&settings.load()?),
            Self::Cleanup { guard: true, .. } => cleanup::guard(&settings.load_optional()?),
            Self::Cleanup { force, .. } => cleanup::run(settings, force).await,
            Self::Install(install) => install.run(settings, documents::installed).await,
            Self::Cnitool(cnitool) => cnitool.run(),
            Self::Completion { shell } => print_completion(shell),
            Self::Man { directory } => write_manual_pages(&directory),
            Self::Version(format) => version::run(&settings.load_optional()?, format).await,
            Self::Config(command) => command.run(settings).await,
        }
    }
}

impl ClusterCommand {
    async fn run(self, settings: &Settings) -> Result {
        match self {
            Self::Status(format) => cluster::status(&settings.load_optional()?, format).await,
            Self::Check(format) => cluster::check(&settings.load_optional()?, format).await,
            Self::Flows(flows) => {
                flows::run(flows, &settings.load_optional()?, "/cluster/flows").await
            }
            Self::Report { directory } => {
                report::run(&settings.load()?, &directory, ReportScope::AllNodes).await
            }
        }
    }
}

/// `heddle check-takeover`. The configuration file is optional; it supplies the settings for
/// Services and the kubeconfig.
async fn check_takeover(check: kubectl_heddle::CheckTakeover, settings: &Settings) -> Result {
    if !settings.config.exists() {
        return check.run(None, None).await;
    }
    let config = settings.load()?;
    let service_settings = overlay_daemon::inspect::service_settings(&config);
    check.run(Some(service_settings), config.kubeconfig).await
}

fn print_completion(shell: Shell) -> Result {
    let script = documents::completion_script(shell);
    print_verbatim(String::from_utf8_lossy(&script).trim_end())?;
    Ok(ExitCode::SUCCESS)
}

fn write_manual_pages(directory: &Path) -> Result {
    for (name, page) in documents::manual_pages()? {
        fs::write(directory.join(name), page).map_err(|error| {
            let directory = directory.display();
            Failure::new(format!(
                "cannot write to {directory}: {error}: create the directory first"
            ))
        })?;
    }
    Ok(ExitCode::SUCCESS)
}
