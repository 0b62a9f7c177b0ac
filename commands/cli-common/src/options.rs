//! Options for the commands that the kubectl plugin runs on nodes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use base::Protocol;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgGroup, Args, Subcommand};
use flows::Subject;
use jiff::SignedDuration;

use crate::output::{Failure, Format};
use crate::period::{Period, parse_duration};

#[derive(Debug, Args)]
pub struct Status {
    /// Wait up to this many seconds for the node to become ready [default: 60]
    #[arg(
            long,
            value_name = "SECONDS",
            num_args = 0..=1,
            default_missing_value = "60"
        )]
    pub wait: Option<u64>,
    /// Keep running, and show the status again whenever it changes
    #[arg(long)]
    pub watch: bool,
    /// Also show the conflist and the daemon's counters
    #[arg(short, long)]
    pub verbose: bool,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Events {
    /// Keep running, and show new events as they occur
    #[arg(short, long)]
    pub follow: bool,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Doctor {
    /// Fix incorrect sysctls, then check again
    #[arg(long)]
    pub fix: bool,
    /// Also show the checks that passed
    #[arg(short, long)]
    pub verbose: bool,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Trace {
    /// Source: a container or pod on this node (name, ID, address, interface or netns path), or
    /// "node"
    pub from: String,
    /// Destination: a container or pod on this node, a name from `heddle names` or `heddle nodes`,
    /// or any address, including a Service's; you can append :PORT instead of using --port
    pub to: String,
    /// Destination port; a TCP port is tested with a SYN that the server application does not see
    /// [default: a Service's first port, which is not tested]
    #[arg(long)]
    pub port: Option<u16>,
    /// Protocol of the destination port
    #[arg(long, value_parser = protocol_parser())]
    pub proto: Option<Protocol>,
    /// Do not test the port; use it only to evaluate policies, firewalls and Services
    #[arg(long)]
    pub no_probe: bool,
    /// FROM,TO in the other address family, for the kubectl plugin, which resolves names itself
    #[arg(long, hide = true, value_delimiter = ',')]
    pub other_family: Vec<String>,
    /// Also send marked UDP packets and capture them on each interface
    #[arg(long)]
    pub live: bool,
    #[command(flatten)]
    pub format: Format,
}

/// Splits a trace destination such as `web:80` or `[fd00::2]:80` into host and port. If it has no
/// port, `option` (the value of `--port`) is used. Bare IPv6 addresses and namespace paths are not
/// split.
///
/// # Errors
/// Fails if `to` and `option` specify different ports.
pub fn split_port(to: &str, option: Option<u16>) -> Result<(String, Option<u16>), Failure> {
    let (host, port) = if let Ok(address) = to.parse::<SocketAddr>() {
        (address.ip().to_string(), address.port())
    } else if let Some((name, port)) = to.split_once(':')
        && let Ok(port) = port.parse()
        && !Path::new(to).is_absolute()
    {
        (name.to_owned(), port)
    } else {
        return Ok((to.to_owned(), option));
    };
    if option.is_some_and(|other| other != port) {
        return Err(Failure::usage(format!(
            "{to:?} and --port name different ports: use one of them"
        )));
    }
    Ok((host, Some(port)))
}

#[derive(Debug, Args)]
pub struct Policy {
    #[command(subcommand)]
    pub command: Option<PolicyCommand>,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Check {
    /// A TCP destination outside the cluster that pods must be able to reach
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub to: Vec<SocketAddr>,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Show which policies on this node allow or refuse a connection; exits with 0 if it is allowed
    Trace {
        /// Source: a pod on this node (NAMESPACE/NAME), or any address
        from: String,
        /// Destination: a pod on this node (NAMESPACE/NAME), any address, or a domain name; a
        /// Service's address stands for its endpoints
        to: String,
        /// Destination port [default: all ports of a Service; otherwise, protocols that have no
        /// ports]
        #[arg(long)]
        port: Option<u16>,
        /// Protocol of the destination port
        #[arg(long, default_value = "tcp")]
        proto: String,
    },
    /// Show which open or recorded connections in the cluster a policy change would refuse or
    /// allow; exits with 0 if none would be refused, 1 if some would, and 69 if the records are
    /// incomplete
    Preview(Preview),
    /// Print NetworkPolicies that allow only DNS and a namespace's open and recorded connections
    Suggest(Suggest),
}

/// The positional argument of `flows`.
#[derive(Clone, Debug)]
pub enum FlowsTarget {
    /// A container or pod, as for `--pod`.
    Name(String),
    Object(Subject),
}

impl FromStr for FlowsTarget {
    type Err = <Subject as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.contains('/') {
            text.parse().map(Self::Object)
        } else {
            Ok(Self::Name(text.to_owned()))
        }
    }
}

#[derive(Debug, Args)]
pub struct Flows {
    /// Show only flows to or from this container, pod, workload or Service, such as web, deploy/web
    /// or sts/shop/db
    #[arg(value_name = "[TYPE/]NAME")]
    pub subject: Option<FlowsTarget>,
    /// Show only refused connections
    #[arg(long)]
    pub refused: bool,
    /// Keep running, and show each flow that has new connections
    #[arg(short, long, conflicts_with = "until")]
    pub follow: bool,
    /// Show only flows whose client or server is in this namespace
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Show flows in all namespaces; overrides --namespace
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Show only flows to or from this pod or container
    #[arg(long, value_name = "[NAMESPACE/]NAME")]
    pub pod: Option<String>,
    /// Show only flows to this server or Service port
    #[arg(long)]
    pub port: Option<u16>,
    #[command(flatten)]
    pub period: Period,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("changes").required(true).multiple(true)))]
pub struct Preview {
    /// A YAML or JSON file, or a directory, with policies to add or replace; "-" reads standard
    /// input
    #[arg(short, long, value_name = "FILE", group = "changes")]
    pub filename: Vec<PathBuf>,
    /// A file or directory with policies to delete
    #[arg(long, value_name = "FILE", group = "changes")]
    pub delete: Vec<PathBuf>,
    /// Also read subdirectories
    #[arg(short = 'R', long)]
    pub recursive: bool,
    /// A policy to delete, as [NAMESPACE/]NAME or ClusterNetworkPolicy/NAME
    #[arg(long, value_name = "NAME", group = "changes")]
    pub delete_policy: Vec<String>,
    /// Namespace for policies that do not specify one
    #[arg(short, long, default_value = "default")]
    pub namespace: String,
    /// How long the nodes must have been recording, without a gap, for the command to exit with 0
    /// [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub min_period: Option<SignedDuration>,
    #[command(flatten)]
    pub period: Period,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Suggest {
    /// Namespace to suggest policies for
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Allow hosts outside the cluster by domain name, using ClusterNetworkPolicies
    #[arg(long)]
    pub domains: bool,
    /// Suggest policies for every namespace that has connections
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    #[command(flatten)]
    pub period: Period,
}

/// The parser for `--proto`. It accepts the protocol keywords and lists them in the help.
fn protocol_parser() -> impl TypedValueParser<Value = Protocol> {
    PossibleValuesParser::new(Protocol::ALL.map(Protocol::keyword))
        .try_map(|keyword| Protocol::from_keyword(&keyword).ok_or("unknown protocol"))
}
