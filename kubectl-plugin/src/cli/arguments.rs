//! The plugin's command line. Its commands take the same options as their `heddle` counterparts.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, Subcommand};
use cli_common::options;
use cli_common::output::Format;
use k8s_access::Login;

use crate::cli::takeover::CheckTakeover;

/// The name by which kubectl finds the plugin.
pub const PROGRAM: &str = "kubectl-heddle";

const HELP_WIDTH: usize = 100;

/// The help text for a trace's source and destination.
const END: &str =
    "An address, or a pod, Service or workload: [TYPE/][NAMESPACE/]NAME, such as deploy/web";

/// The commands that `heddle` has on a node.
#[derive(Subcommand)]
enum NodeCommand {
    /// Show the status of all nodes, or of one; exits with 0 if they are ready
    Status(options::Status),
    /// Check all nodes, or one, for known causes of lost connectivity; exits with 0 if it finds
    /// none
    Doctor(options::Doctor),
    /// Follow a packet hop by hop, from a privileged pod on the source's node; exits with 0 if it
    /// arrives, or leaves the node for an outside address
    Trace(options::Trace),
    /// Test connectivity with two temporary pods, from a privileged pod on one node
    Check(options::Check),
    /// Show the recorded connections of all nodes, or of one
    Flows(options::Flows),
    /// Show the events of all daemons, or of one
    Events(options::Events),
    /// Show which NetworkPolicies apply to pods, or trace, preview or suggest policies
    Policy(options::Policy),
}

/// The commands that the plugin carries out itself.
#[derive(Debug, Subcommand)]
pub enum PluginCommand {
    /// List what would change if Heddle replaced kube-proxy; exits with 0 if nothing needs fixing
    CheckTakeover(CheckTakeover),
    /// Write an archive for a bug report, with one node in detail and the state of all others;
    /// secrets are left out
    Report {
        /// Directory to write the archive to
        #[arg(default_value = ".")]
        directory: PathBuf,
    },
    /// Serve a node's status page on this machine until interrupted
    Ui {
        /// Port to listen on, at 127.0.0.1 [default: a free port]
        #[arg(long)]
        port: Option<u16>,
    },
    /// Show the versions of this plugin and of the daemons
    Version {
        /// Show only the version of this plugin
        #[arg(long)]
        client: bool,
        #[command(flatten)]
        format: Format,
    },
}

/// The options of all commands.
#[derive(Debug, Args)]
#[command(next_help_heading = "Cluster options")]
pub struct Options {
    /// Path to the kubeconfig file [default: the files in KUBECONFIG, or ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig context to use [default: the current context]
    #[arg(long, global = true)]
    context: Option<String>,
    /// User to impersonate
    #[arg(long = "as", global = true, value_name = "USER")]
    impersonate: Option<String>,
    /// Namespace of the pods and Services [default: the context's namespace]
    #[arg(short, long, global = true)]
    pub namespace: Option<String>,
    /// Select a node by name, or by something on it: a TYPE/NAME, a NAMESPACE/NAME or an address
    #[arg(long, global = true)]
    pub node: Option<String>,
    /// Namespace of Heddle's DaemonSet [default: heddle, or else the namespace in which it is
    /// found]
    #[arg(long, global = true, value_name = "NAMESPACE")]
    pub heddle_namespace: Option<String>,
}

impl Options {
    pub fn login(&self) -> Login {
        Login {
            kubeconfig: self.kubeconfig.clone(),
            context: self.context.clone(),
            impersonate: self.impersonate.clone(),
        }
    }
}

/// A valid command line.
#[derive(Debug)]
pub struct Invocation {
    pub options: Options,
    /// The command and its subcommand.
    pub names: Vec<String>,
    /// The command, if the plugin runs it itself.
    pub own: Option<PluginCommand>,
    matches: ArgMatches,
}

impl Invocation {
    pub fn parse(words: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let matches = command().try_get_matches_from(words)?;
        Ok(Self {
            options: Options::from_arg_matches(&matches)?,
            // clap has validated the command line, so an error only means that the command runs on
            // a node.
            own: PluginCommand::from_arg_matches(&matches).ok(),
            names: levels(&matches).map(|(name, _)| name.into()).collect(),
            matches,
        })
    }

    /// Builds the arguments for `heddle` on a node: the command and the options that the user gave.
    /// Positional arguments and the options whose ids are in `omitted` are left out.
    pub fn arguments(&self, omitted: &[&str]) -> Vec<String> {
        // This definition lacks the options that only the plugin has, such as `--node`, so they are
        // not passed on.
        let heddle = NodeCommand::augment_subcommands(Command::new(PROGRAM));
        let mut definition = Some(&heddle);
        let mut arguments = Vec::new();
        for (name, matches) in levels(&self.matches) {
            definition = definition.and_then(|parent| parent.find_subcommand(name));
            arguments.push(name.to_owned());
            for option in definition.into_iter().flat_map(Command::get_arguments) {
                let id = option.get_id().as_str();
                let is_given = matches.value_source(id) == Some(ValueSource::CommandLine);
                if !is_given || omitted.contains(&id) {
                    continue;
                }
                // An operand has no long name.
                let Some(long) = option.get_long() else {
                    continue;
                };
                if option.get_action().takes_values() {
                    arguments.extend(
                        values(matches, id).map(|value| format!("--{long}={}", value.display())),
                    );
                } else {
                    arguments.push(format!("--{long}"));
                }
            }
        }
        arguments
    }

    /// The values of an option or operand of the innermost command.
    pub fn values(&self, id: &str) -> impl Iterator<Item = &OsStr> + use<'_> {
        values(self.innermost(), id)
    }

    /// The first value of an option or operand of the innermost command.
    pub fn text(&self, id: &str) -> Option<String> {
        Some(self.values(id).next()?.to_string_lossy().into_owned())
    }

    /// Whether a flag is set on the innermost command. Returns `false` if the command has no such
    /// flag, which clap reports as an error.
    pub fn flag(&self, id: &str) -> bool {
        matches!(self.innermost().try_get_one(id), Ok(Some(&true)))
    }

    /// The value of `--port`. The innermost command must have this option.
    pub fn port(&self) -> Option<u16> {
        self.innermost().get_one("port").copied()
    }

    /// The output format, or `None` if the innermost command has no format options.
    pub fn format(&self) -> Option<Format> {
        let matches = self.innermost();
        // clap reports an unknown option as an error, so check that the command has the format
        // options before reading `Format`.
        let has_format = matches!(matches.try_get_one::<bool>("json"), Ok(Some(_)));
        if !has_format {
            return None;
        }
        let format = Format::from_arg_matches(matches);
        debug_assert!(format.is_ok(), "clap has validated the values");
        format.ok()
    }

    /// Whether the command runs until it is terminated.
    pub fn is_endless(&self) -> bool {
        self.flag("follow") || self.flag("watch")
    }

    /// The arguments of the last subcommand, such as `trace` in `policy trace`.
    fn innermost(&self) -> &ArgMatches {
        let last = levels(&self.matches).last();
        last.map_or(&self.matches, |(_, matches)| matches)
    }
}

/// The command and each nested subcommand, with its name and its arguments.
fn levels(matches: &ArgMatches) -> impl Iterator<Item = (&str, &ArgMatches)> {
    std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand())
}

fn values<'a>(matches: &'a ArgMatches, id: &str) -> impl Iterator<Item = &'a OsStr> + use<'a> {
    matches.get_raw(id).into_iter().flatten()
}

/// The definition of the whole command line.
fn command() -> Command {
    let commands = NodeCommand::augment_subcommands(Command::new(PROGRAM)).mut_subcommands(adapt);
    Options::augment_args(PluginCommand::augment_subcommands(commands))
        .bin_name("kubectl heddle")
        .about("Diagnose the Heddle network of a Kubernetes cluster through its API server")
        .version(env!("CARGO_PKG_VERSION"))
        .max_term_width(HELP_WIDTH)
        .subcommand_required(true)
        .arg_required_else_help(true)
        // Giving all commands the same position makes the help sort them by name.
        .mut_subcommands(|command| command.display_order(0))
}

/// Applies the plugin's differences from the node commands: the help for arguments that can name
/// Kubernetes objects, and `doctor --privileged`.
fn adapt(command: Command) -> Command {
    let command =
        command
            .mut_subcommands(adapt)
            .mut_args(|argument| match argument.get_id().as_str() {
                "from" | "to" if argument.is_positional() => argument.help(END),
                _ => argument,
            });
    let privileged = Arg::new("privileged")
        .long("privileged")
        .action(ArgAction::SetTrue)
        .help("Run in a privileged pod, which can also check the pods and the node's files");
    match command.get_name() {
        "doctor" => command.arg(privileged),
        "policy" => command.mut_subcommand("trace", |trace| {
            trace.about(
                "Show which policies allow or refuse a connection, on the nodes at both ends; exits with 0 if it is allowed",
            )
        }),
        _ => command,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Invocation {
        let words = [PROGRAM].into_iter().chain(line.split(' '));
        Invocation::parse(words.map(Into::into)).unwrap()
    }

    #[test]
    fn definition_is_consistent_and_has_all_commands() {
        command().debug_assert();
        assert_eq!(command().get_subcommands().count(), 11);
        let help = command().try_get_matches_from([PROGRAM, "policy", "trace", "--help"]);
        let help = help.unwrap_err().to_string();
        assert!(
            help.contains("Usage: kubectl heddle policy trace"),
            "{help}"
        );
    }

    #[test]
    fn only_the_given_options_of_the_command_are_passed_on() {
        for (line, expected) in [
            ("--context c status --node n1 -n shop", "status"),
            ("status --wait -o json", "status --wait=60 --output=json"),
            ("doctor --privileged --fix", "doctor --fix"),
            ("trace a b --live --port 80", "trace --port=80 --live"),
            (
                "check --to 192.0.2.1:1 --to [::1]:2",
                "check --to=192.0.2.1:1 --to=[::1]:2",
            ),
            ("-n shop flows", "flows --namespace=shop"),
            ("flows -n shop", "flows --namespace=shop"),
            ("policy -o wide trace a b", "policy --output=wide trace"),
            ("policy suggest", "policy suggest"),
        ] {
            assert_eq!(parse(line).arguments(&[]).join(" "), expected);
        }
        let call = parse("policy trace a b --port 80 --proto udp -n shop");
        assert_eq!(
            call.arguments(&["port"]),
            ["policy", "trace", "--proto=udp"]
        );
        assert_eq!(call.options.namespace.as_deref(), Some("shop"));
        assert_eq!(
            (call.port(), call.text("to").unwrap()),
            (Some(80), "b".into())
        );
    }

    #[test]
    fn follow_and_watch_make_a_command_endless() {
        assert!(parse("flows --follow").is_endless());
        assert!(parse("status --watch").is_endless());
        assert!(!parse("doctor").is_endless());
    }
}
