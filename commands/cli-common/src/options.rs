//! The options of the commands that the kubectl plugin runs on nodes.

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
    /// Wait until the node is ready, for at most this number of seconds [default: 60]
    #[arg(
            long,
            value_name = "SECONDS",
            num_args = 0..=1,
            default_missing_value = "60"
        )]
    pub wait: Option<u64>,
    /// Then show the state again after each change, until the command is terminated
    #[arg(long)]
    pub watch: bool,
    /// Also show the conflist and the counters of the daemon
    #[arg(short, long)]
    pub verbose: bool,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Events {
    /// Also show new events, until the command is terminated
    #[arg(short, long)]
    pub follow: bool,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Doctor {
    /// Correct sysctls, then check again
    #[arg(long)]
    pub fix: bool,
    /// Also show the checks that found no problem
    #[arg(short, long)]
    pub verbose: bool,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Trace {
    /// A container or pod of this node: its name, id, address, interface or netns path; or "node"
    pub from: String,
    /// A container or pod of this node, a name in `heddle names` or `heddle nodes`, or any address,
    /// also of a Service; append :PORT in place of --port
    pub to: String,
    /// The destination port, for policies and Services [default: the first port of a Service]
    #[arg(long)]
    pub port: Option<u16>,
    /// The protocol of the port
    #[arg(long, value_parser = protocol_parser())]
    pub proto: Option<Protocol>,
    /// Also send marked UDP packets and capture them on each interface
    #[arg(long)]
    pub live: bool,
    #[command(flatten)]
    pub format: Format,
}

/// The destination of a trace and its port, from `web:80` or `[fd00::2]:80`, or else from the value
/// of `--port`. An IPv6 address and the path of a namespace stay whole.
///
/// # Errors
/// If both name a port, and these differ.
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
    /// A TCP destination outside of the cluster that pods must reach
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub to: Vec<SocketAddr>,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Show which policies of this node allow or refuse a connection; exit code 0 if it is allowed
    Trace {
        /// A pod of this node as NAMESPACE/NAME, or any address
        from: String,
        /// A pod of this node as NAMESPACE/NAME, any address, or a domain name; the address of a
        /// Service stands for its endpoints
        to: String,
        /// The destination port [default: all ports of a Service, otherwise protocols without
        /// ports]
        #[arg(long)]
        port: Option<u16>,
        /// The protocol of the port
        #[arg(long, default_value = "tcp")]
        proto: String,
    },
    /// Show the open and the recorded connections of all nodes that changed policies would newly
    /// refuse or allow; exit code 0 if none would be refused, 1 if some would, 69 if the records
    /// are incomplete
    Preview(Preview),
    /// Print NetworkPolicies that allow only the open and the recorded connections of a namespace,
    /// and DNS
    Suggest(Suggest),
}

/// The operand of `flows`.
#[derive(Clone, Debug)]
pub enum FlowsOf {
    /// A container or pod, as for `--pod`.
    Name(String),
    Object(Subject),
}

impl FromStr for FlowsOf {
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
    /// Only flows from or to this container, pod, workload or Service, such as web, deploy/web or
    /// sts/shop/db
    #[arg(value_name = "[TYPE/]NAME")]
    pub subject: Option<FlowsOf>,
    /// Only refused connections
    #[arg(long)]
    pub refused: bool,
    /// Then show each flow that has new connections, until the command is terminated
    #[arg(short, long, conflicts_with = "until")]
    pub follow: bool,
    /// Only flows whose client or server is in this namespace
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Flows of all namespaces, also with --namespace
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Only flows from or to this pod or container
    #[arg(long, value_name = "[NAMESPACE/]NAME")]
    pub pod: Option<String>,
    /// Only flows to this port of a server or Service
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
    /// A YAML or JSON file with policies to add or replace, or a directory; "-" is the standard
    /// input
    #[arg(short, long, value_name = "FILE", group = "changes")]
    pub filename: Vec<PathBuf>,
    /// Such a file with policies to delete
    #[arg(long, value_name = "FILE", group = "changes")]
    pub delete: Vec<PathBuf>,
    /// Also read the subdirectories
    #[arg(short = 'R', long)]
    pub recursive: bool,
    /// A policy to delete, as [NAMESPACE/]NAME or ClusterNetworkPolicy/NAME
    #[arg(long, value_name = "NAME", group = "changes")]
    pub delete_policy: Vec<String>,
    /// The namespace of policies that name none
    #[arg(short, long, default_value = "default")]
    pub namespace: String,
    /// How long the nodes must have recorded without a gap for exit code 0 [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub min_period: Option<SignedDuration>,
    #[command(flatten)]
    pub period: Period,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Suggest {
    /// The namespace of the pods
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Allow hosts outside of the cluster by their names, in ClusterNetworkPolicies
    #[arg(long)]
    pub domains: bool,
    /// Each namespace that has connections
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    #[command(flatten)]
    pub period: Period,
}

/// The parser of `--proto`: accepts the keywords of the protocols, and lists them in the help.
fn protocol_parser() -> impl TypedValueParser<Value = Protocol> {
    // clap passes on only these keywords, so the default is never used.
    PossibleValuesParser::new(Protocol::ALL.map(Protocol::keyword))
        .map(|keyword| Protocol::from_keyword(&keyword).unwrap_or_default())
}
