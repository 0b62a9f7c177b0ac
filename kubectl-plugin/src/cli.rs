//! `kubectl heddle`: selects the nodes for a command, and runs it there.
//!
//! `arguments` parses the command line into an [`Invocation`]. A [`Session`] translates its names
//! to nodes and addresses, and a [`Runner`] executes `heddle` there: in the daemon's container, or
//! in a privileged pod.
//!
//! `Invocation::arguments` rebuilds the user's command and options for `heddle` on a node. It
//! leaves out positional arguments, and any options that the caller lists.

mod arguments;
mod files;
mod report;
mod runner;
mod signals;
mod takeover;
mod version;

use std::env;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use cli_common::options::split_port;
use cli_common::output::{
    Failure, Result, block_on, is_reader_gone, print, print_error, terminal_columns, wrapped,
};

use self::arguments::{Invocation, PROGRAM, PluginCommand};
use self::runner::{Job, Runner};
pub use self::takeover::CheckTakeover;
use crate::cluster::{
    Api, Daemon, Daemons, Error, Host, Question, Resolver, TracedPort, Ui, policy_questions,
    trace_operands,
};

const RECONNECTION_DELAY: Duration = Duration::from_secs(1);
/// After an interruption, also replay the flows from this many seconds before it, because they may
/// not have been recorded yet.
const OVERLAP_SECONDS: u64 = 5;

/// Whether this binary was invoked under the plugin's name.
pub fn is_called() -> bool {
    let program = env::args_os().next();
    program.is_some_and(|path| Path::new(&path).file_name() == Some(PROGRAM.as_ref()))
}

pub fn run() -> ExitCode {
    let call = Invocation::parse(env::args_os()).unwrap_or_else(|error| error.exit());
    block_on(execute(call))
}

/// Connects to the API server and finds the daemons, if the command needs them, then runs the
/// command.
async fn execute(call: Invocation) -> Result {
    if let Some(PluginCommand::Version {
        client: true,
        format,
    }) = call.own
    {
        // `version --client` doesn't contact any daemon, so it needs no kubeconfig.
        return version::run(None, None, format).await;
    }
    let options = &call.options;
    let client = options.login().client().await;
    let api = Api::new(client.map_err(Failure::configuration)?);
    if let Some(PluginCommand::CheckTakeover(takeover)) = &call.own {
        return takeover
            .check(&api, options.heddle_namespace.as_deref(), None)
            .await;
    }
    let namespace = options.namespace.as_deref().unwrap_or(api.namespace());
    let daemons = Daemons::find(api.clone(), options.heddle_namespace.as_deref()).await;
    let daemons = daemons.map_err(failure)?;
    let resolver = Resolver::new(&daemons, namespace);
    let node = match &options.node {
        Some(text) => Some(resolver.node(text).await.map_err(failure)?),
        None => None,
    };
    let session = Session {
        call: &call,
        daemons: &daemons,
        resolver,
        namespace,
        node,
    };
    let result = session.run().await;
    if matches!(result, Ok(code) if code == ExitCode::FAILURE) {
        session.explain_remedies();
    }
    result
}

/// Converts a plugin error to a failure. The exit code is never 1, which commands use to report
/// their result.
fn failure(error: Error) -> Failure {
    match error {
        Error::InvalidEnd(_)
        | Error::UnknownEnd { .. }
        | Error::NoAddress(_)
        | Error::NoNode(_) => Failure::invalid_input(error),
        _ => Failure::unavailable(error),
    }
}

/// A command line, and the cluster in which it runs.
struct Session<'a> {
    call: &'a Invocation,
    daemons: &'a Daemons,
    resolver: Resolver<'a>,
    /// The namespace from `-n`, or else the context's namespace.
    namespace: &'a str,
    /// The node that `--node` selects.
    node: Option<String>,
}

impl Session<'_> {
    /// Runs the command in the plugin itself, or on the nodes that it concerns.
    async fn run(&self) -> Result {
        let call = self.call;
        match &call.own {
            // With port 0, the kernel chooses a free one.
            Some(PluginCommand::Ui { port }) => return self.serve_ui(port.unwrap_or(0)).await,
            Some(PluginCommand::Report { directory }) => {
                let daemon = self.daemon_with_notice().await?;
                return report::run(self.daemons, &daemon, directory).await;
            }
            Some(PluginCommand::Version { format, .. }) => {
                return version::run(Some(self.daemons), self.node.as_deref(), *format).await;
            }
            // `execute` has handled `check-takeover`, which needs no daemon.
            Some(PluginCommand::CheckTakeover(_)) | None => {}
        }
        let names: Vec<&str> = call.names.iter().map(String::as_str).collect();
        match names[..] {
            ["trace"] => self.trace().await,
            ["check"] => {
                let daemon = self.daemon_with_notice().await?;
                let runner = self.privileged_runner().await?;
                runner.stream(&daemon, &call.arguments(&[]), None).await
            }
            ["flows"] => {
                let mut arguments = call.arguments(&[]);
                if let Some(subject) = call.text("subject") {
                    arguments.push(subject);
                }
                // With `heddle cluster flows`, one daemon collects the flows of all nodes.
                if self.node.is_none() {
                    arguments.insert(0, "cluster".into());
                }
                self.run_in_daemon(arguments, None).await
            }
            ["policy", "trace"] => self.policy_trace().await,
            ["policy", "preview"] => {
                let preview = files::preview(call, self.namespace)?;
                self.run_in_daemon(preview.arguments, Some(preview.input))
                    .await
            }
            ["policy", "suggest"] => {
                let mut arguments = call.arguments(&["namespace"]);
                arguments.push(format!("--namespace={}", self.namespace));
                self.run_in_daemon(arguments, None).await
            }
            _ => self.run_on_each_node().await,
        }
    }

    /// Tells an interactive user how to run the commands in remedies, since the Helm chart doesn't
    /// install `heddle` on the nodes.
    fn explain_remedies(&self) {
        let has_remedies = ["doctor", "trace", "check"]
            .iter()
            .any(|name| self.call.names == [*name]);
        if has_remedies && let Some(columns) = terminal_columns() {
            let note = format!(
                "`heddle COMMAND` on a node is `kubectl heddle COMMAND --node NODE`, or for the commands that this plugin lacks `kubectl -n {} exec POD -- /heddle COMMAND`",
                self.daemons.namespace
            );
            // If stderr fails, there is no other place to report it.
            let _ = writeln!(io::stderr(), "{}", wrapped(columns, "note ", &note));
        }
    }

    /// The daemon on the `--node` node, or else any daemon.
    async fn daemon(&self) -> Result<Daemon> {
        let daemon = match &self.node {
            Some(node) => self.daemons.on(node).await,
            None => self.daemons.any().await,
        };
        daemon.map_err(failure)
    }

    /// Like [`Self::daemon`], but tells the user which node was chosen, unless `--node` selected
    /// it. Use this when the result depends on the node.
    async fn daemon_with_notice(&self) -> Result<Daemon> {
        let daemon = self.daemon().await?;
        if self.node.is_none() {
            let node = &daemon.node;
            print_error(&format!("using the node {node}; --node selects another"));
        }
        Ok(daemon)
    }

    fn daemon_runner(&self) -> Runner<'_> {
        Runner::in_daemon(self.daemons).with_format(self.call.format())
    }

    async fn privileged_runner(&self) -> Result<Runner<'_>> {
        let runner = Runner::on_host(self.daemons).await?;
        Ok(runner.with_format(self.call.format()))
    }

    /// Runs a command in one daemon's container, and prints its output.
    async fn run_in_daemon(&self, arguments: Vec<String>, input: Option<Vec<u8>>) -> Result {
        if self.call.is_endless() {
            return self.follow(arguments).await;
        }
        let daemon = self.daemon().await?;
        self.daemon_runner()
            .stream(&daemon, &arguments, input)
            .await
    }

    /// Runs a never-ending command, and restarts it whenever its container exits. The command is
    /// only restarted once it has printed a line: a failure before that is more likely the user's
    /// mistake.
    async fn follow(&self, command: Vec<String>) -> Result {
        // `heddle remote attached` kills the command when this client disconnects, which the
        // runtime would not do.
        let mut arguments = Vec::from(["remote", "attached", "--"].map(String::from));
        arguments.extend(command);
        let runner = self.daemon_runner();
        let mut interrupted_at = None;
        loop {
            // The daemon is looked up each time, because an update replaces its pod.
            let result = match self.daemon().await {
                Ok(daemon) => runner.stream(&daemon, &arguments, None).await,
                Err(failure) => Err(failure),
            };
            if is_reader_gone() {
                return result;
            }
            let has_printed = runner.take_has_printed();
            if has_printed {
                print_error("the daemon's container has ended or is unreachable; trying again");
                interrupted_at = Some(Instant::now());
            }
            // Failed attempts after an interruption are not reported, because the message above
            // covers them all.
            let Some(interrupted_at) = interrupted_at else {
                return result;
            };
            tokio::time::sleep(RECONNECTION_DELAY).await;
            // The next attempt also asks for the flows that were missed meanwhile.
            if self.call.names == ["flows"] {
                let missed_seconds = interrupted_at.elapsed().as_secs() + OVERLAP_SECONDS;
                arguments.retain(|argument| !argument.starts_with("--since="));
                arguments.push(format!("--since={missed_seconds}s"));
            }
        }
    }

    /// Runs `status`, `doctor`, `events` or `policy` on the `--node` node, or else on all nodes.
    async fn run_on_each_node(&self) -> Result {
        let call = self.call;
        if call.is_endless() {
            if self.node.is_none() {
                return Err(Failure::invalid_input(
                    "--watch and --follow show one node: add --node",
                ));
            }
            return self.run_in_daemon(call.arguments(&[]), None).await;
        }
        let runner = if call.flag("privileged") {
            self.privileged_runner().await?
        } else {
            self.daemon_runner()
        };
        if self.node.is_some() {
            let daemon = self.daemon().await?;
            return runner.stream(&daemon, &call.arguments(&[]), None).await;
        }
        let daemons = self.daemons.all().await.map_err(failure)?;
        // For JSON or YAML, each node prints JSON, and the plugin combines the documents.
        let format = call.format().filter(|format| !format.is_text());
        let arguments = match format {
            Some(_) => [call.arguments(&["json", "output"]), vec!["--json".into()]].concat(),
            None => call.arguments(&[]),
        };
        let jobs = daemons.iter().map(|daemon| Job {
            daemon,
            arguments: arguments.clone(),
        });
        runner.gather(jobs.collect(), format).await
    }

    /// Runs `heddle trace` in a privileged pod on the `--node` node, or else on the source's node.
    async fn trace(&self) -> Result {
        // clap requires both operands.
        let from = self.call.text("from").unwrap_or_default();
        let to = self.call.text("to").unwrap_or_default();
        let (to, port) = split_port(&to, self.call.port())?;
        // The word "node" makes the node itself the source. The trace looks up its address on the
        // node.
        let source = if from == "node" {
            Host {
                addresses: Vec::new(),
                node: Some(self.daemon_with_notice().await?.node),
                is_node: true,
            }
        } else {
            self.resolver.host(&from).await.map_err(failure)?
        };
        let node = self.node.as_ref().or(source.node.as_ref());
        let node = node.ok_or_else(|| failure(Error::NoNode(from.clone())))?;
        let destination = self.resolver.end(&to).await.map_err(failure)?;
        let mut families = trace_operands(&source, &destination).into_iter();
        let operands = families.next().ok_or_else(|| {
            Failure::invalid_input(format!(
                "{from} and {to} have no address of the same family"
            ))
        })?;
        let mut arguments = self.call.arguments(&["port"]);
        if let Some(port) = port {
            arguments.push(format!("--port={port}"));
        }
        let daemon = self.daemons.on(node).await.map_err(failure)?;
        if port.is_some()
            && let Some([from, to]) = families.next()
        {
            arguments.push(format!("--other-family={from},{to}"));
        }
        arguments.extend(operands);
        let runner = self.privileged_runner().await?;
        runner.stream(&daemon, &arguments, None).await
    }

    /// Runs `heddle policy trace` on each node whose policies apply to the connection.
    async fn policy_trace(&self) -> Result {
        let call = self.call;
        // clap requires both operands, and has a default for the protocol.
        let from = call.text("from").unwrap_or_default();
        let to = call.text("to").unwrap_or_default();
        let protocol = call.text("proto").unwrap_or_default();
        let source = self.resolver.host(&from).await.map_err(failure)?;
        let found = self.resolver.end(&to).await;
        // Object names can contain dots too, so only treat the text as a domain name if no object
        // has that name.
        let is_no_object = matches!(found, Err(Error::UnknownEnd { .. } | Error::InvalidEnd(_)));
        let is_domain_name = is_no_object && to.contains('.') && !to.contains('/');
        if is_domain_name && let Some(node) = &source.node {
            return self.policy_trace_to_domain(node, &source, to).await;
        }
        let destination = found.map_err(failure)?;
        let port = TracedPort {
            number: call.port(),
            protocol: protocol.to_lowercase(),
        };
        let mut questions = policy_questions(&source, &destination, &port);
        if let Some(node) = &self.node {
            questions.retain(|question| question.node == *node);
        }
        if questions.is_empty() {
            let place = self.node.as_deref().unwrap_or("a node");
            return Err(Failure::invalid_input(format!(
                "no policy applies between {from} and {to}: they need addresses of the same family, and one of them must be on {place}"
            )));
        }
        let nodes = questions.iter().map(|question| question.node.as_str());
        let daemons = self.daemons.on_each(nodes.collect()).await;
        let daemons = daemons.map_err(failure)?;
        let mut jobs = Vec::new();
        for question in questions {
            let arguments = question_arguments(call, &question);
            let daemon = daemons.iter().find(|daemon| daemon.node == question.node);
            let daemon = daemon.ok_or_else(|| failure(Error::NoDaemon(question.node)))?;
            jobs.push(Job { daemon, arguments });
        }
        Runner::in_daemon(self.daemons).gather(jobs, None).await
    }

    /// Runs `heddle policy trace` to a domain name. Only the source's `node` knows which names the
    /// source has resolved.
    async fn policy_trace_to_domain(&self, node: &str, source: &Host, domain: String) -> Result {
        let daemon = &self.daemons.on(node).await.map_err(failure)?;
        let mut arguments = self.call.arguments(&[]);
        if let Some(address) = source.addresses.first() {
            arguments.push(address.to_string());
        }
        arguments.push(domain);
        Runner::in_daemon(self.daemons)
            .gather(vec![Job { daemon, arguments }], None)
            .await
    }

    /// Prints the status page's URL, and serves the page until the process exits.
    async fn serve_ui(&self, port: u16) -> Result {
        let node = self.daemon_with_notice().await?.node;
        let ui = Ui::open(self.daemons.clone(), node, port).await;
        let ui = ui.map_err(failure)?;
        print(&ui.url()?)?;
        ui.serve().await?;
        Ok(ExitCode::SUCCESS)
    }
}

/// The arguments of `heddle policy trace` for one question, whose port replaces the one on the
/// command line.
fn question_arguments(call: &Invocation, question: &Question) -> Vec<String> {
    let mut arguments = call.arguments(&["port", "proto"]);
    arguments.push(format!("--proto={}", question.port.protocol));
    if let Some(number) = question.port.number {
        arguments.push(format!("--port={number}"));
    }
    arguments.push(question.from.to_string());
    arguments.push(question.to.to_string());
    arguments
}
