//! `kubectl heddle`: selects the nodes for a command, and runs it there.

mod arguments;
mod files;
mod report;
mod runner;
mod signals;
mod takeover;
mod version;

use std::env;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use cli_common::output::{Failure, Result, block_on, is_reader_gone, print, print_error};

use self::arguments::{Call, OfPlugin, PROGRAM};
use self::runner::{Job, Runner};
pub use self::takeover::CheckTakeover;
use crate::cluster::{
    Api, Daemon, Daemons, Error, Host, Port, Resolver, Ui, policy_questions, trace_operands,
};

const RECONNECTION_DELAY: Duration = Duration::from_secs(1);
/// After an interruption, the flows of this much time before it are shown again: they may not have been recorded yet.
const OVERLAP_SECONDS: u64 = 5;

/// Whether this program was started by the name of the plugin.
pub fn is_called() -> bool {
    let program = env::args_os().next().unwrap_or_default();
    Path::new(&program).file_name() == Some(PROGRAM.as_ref())
}

/// Runs the plugin.
pub fn run() -> ExitCode {
    let call = Call::parse(env::args_os()).unwrap_or_else(|error| error.exit());
    block_on(connect(call))
}

async fn connect(call: Call) -> Result {
    if let Some(OfPlugin::Version {
        client: true,
        format,
    }) = call.own
    {
        return version::run(None, None, format).await;
    }
    let options = &call.options;
    let client = options.login().client().await;
    let api = Api::new(client.map_err(Failure::configuration)?);
    if let Some(OfPlugin::CheckTakeover(takeover)) = &call.own {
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
    session.run().await
}

/// Never with the exit code 1, which is a result of the commands.
fn failure(error: Error) -> Failure {
    match error {
        Error::InvalidEnd(_)
        | Error::UnknownEnd { .. }
        | Error::NoAddress(_)
        | Error::NoNode(_) => Failure::invalid_input(error),
        _ => Failure::unavailable(error),
    }
}

struct Session<'a> {
    call: &'a Call,
    daemons: &'a Daemons,
    resolver: Resolver<'a>,
    /// That of `-n`, or else of the context.
    namespace: &'a str,
    /// The node that `--node` selects.
    node: Option<String>,
}

impl Session<'_> {
    async fn run(&self) -> Result {
        let call = self.call;
        match &call.own {
            Some(OfPlugin::Ui { port }) => return self.ui(port.unwrap_or_default()).await,
            Some(OfPlugin::Report { directory }) => {
                return report::run(self.daemons, &self.announced_daemon().await?, directory).await;
            }
            Some(OfPlugin::Version { format, .. }) => {
                return version::run(Some(self.daemons), self.node.as_deref(), *format).await;
            }
            Some(OfPlugin::CheckTakeover(_)) | None => {}
        }
        let names: Vec<&str> = call.names.iter().map(String::as_str).collect();
        match names[..] {
            ["trace"] => self.trace().await,
            ["check"] => {
                let daemon = self.announced_daemon().await?;
                let runner = self.runner(true).await?;
                runner.stream(&daemon, &call.arguments(&[]), None).await
            }
            ["flows"] => {
                let mut arguments = call.arguments(&[]);
                arguments.extend(call.text("subject"));
                if self.node.is_none() {
                    arguments.insert(0, "cluster".into());
                }
                self.in_daemon(arguments, None).await
            }
            ["policy", "trace"] => self.policy_trace().await,
            ["policy", "preview"] => {
                let (arguments, input) = files::preview(call, self.namespace)?;
                self.in_daemon(arguments, Some(input)).await
            }
            ["policy", "suggest"] => {
                let mut arguments = call.arguments(&["namespace"]);
                arguments.push(format!("--namespace={}", self.namespace));
                self.in_daemon(arguments, None).await
            }
            _ => self.on_each_node().await,
        }
    }

    /// The daemon of `--node`, or else any.
    async fn daemon(&self) -> Result<Daemon> {
        let daemon = match &self.node {
            Some(node) => self.daemons.on(node).await,
            None => self.daemons.any().await,
        };
        daemon.map_err(failure)
    }

    /// The same, for a result that depends on the node.
    async fn announced_daemon(&self) -> Result<Daemon> {
        let daemon = self.daemon().await?;
        if self.node.is_none() {
            let node = &daemon.node;
            print_error(&format!("using the node {node}; --node selects another"));
        }
        Ok(daemon)
    }

    async fn runner(&self, is_privileged: bool) -> Result<Runner<'_>> {
        let runner = if is_privileged {
            Runner::on_host(self.daemons).await?
        } else {
            Runner::in_daemon(self.daemons)
        };
        Ok(runner.with_format(self.call.format()))
    }

    async fn in_daemon(&self, arguments: Vec<String>, input: Option<Vec<u8>>) -> Result {
        if self.call.is_endless() {
            return self.follow(arguments).await;
        }
        self.runner(false)
            .await?
            .stream(&self.daemon().await?, &arguments, input)
            .await
    }

    /// Runs a command that has no end, and again whenever its container has ended.
    async fn follow(&self, mut arguments: Vec<String>) -> Result {
        arguments.splice(..0, ["remote", "attached", "--"].map(String::from));
        let (runner, mut interrupted) = (self.runner(false).await?, None);
        loop {
            let result =
                async { runner.stream(&self.daemon().await?, &arguments, None).await }.await;
            if is_reader_gone() {
                return result;
            }
            if runner.take_has_printed() {
                print_error("the daemon's container has ended or is unreachable; trying again");
                interrupted = Some(Instant::now());
            }
            let Some(interrupted) = interrupted else {
                return result;
            };
            tokio::time::sleep(RECONNECTION_DELAY).await;
            if self.call.names == ["flows"] {
                arguments.retain(|argument| !argument.starts_with("--since="));
                arguments.push(format!(
                    "--since={}s",
                    interrupted.elapsed().as_secs() + OVERLAP_SECONDS
                ));
            }
        }
    }

    /// `status`, `doctor`, `events` and `policy`.
    async fn on_each_node(&self) -> Result {
        let call = self.call;
        if call.is_endless() {
            if self.node.is_none() {
                return Err(Failure::invalid_input(
                    "--watch and --follow show one node: add --node",
                ));
            }
            return self.in_daemon(call.arguments(&[]), None).await;
        }
        let runner = self.runner(call.flag("privileged")).await?;
        if self.node.is_some() {
            let (daemon, arguments) = (self.daemon().await?, call.arguments(&[]));
            return runner.stream(&daemon, &arguments, None).await;
        }
        let daemons = self.daemons.all().await.map_err(failure)?;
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

    async fn trace(&self) -> Result {
        let [from, to] = ["from", "to"].map(|id| self.call.text(id).unwrap_or_default());
        let source = if from == "node" {
            Host {
                addresses: Vec::new(),
                node: Some(self.announced_daemon().await?.node),
                is_node: true,
            }
        } else {
            self.resolver.host(&from).await.map_err(failure)?
        };
        let node = self.node.as_ref().or(source.node.as_ref());
        let node = node.ok_or_else(|| failure(Error::NoNode(from.clone())))?;
        let destination = self.resolver.end(&to).await.map_err(failure)?;
        let operands = trace_operands(&source, &destination).ok_or_else(|| {
            Failure::invalid_input(format!(
                "{from} and {to} have no address of the same family"
            ))
        })?;
        let arguments = [self.call.arguments(&[]), operands.into()].concat();
        let daemon = self.daemons.on(node).await.map_err(failure)?;
        let runner = self.runner(true).await?;
        runner.stream(&daemon, &arguments, None).await
    }

    async fn policy_trace(&self) -> Result {
        let call = self.call;
        let [from, to, protocol] =
            ["from", "to", "proto"].map(|id| call.text(id).unwrap_or_default());
        let source = self.resolver.host(&from).await.map_err(failure)?;
        let destination = match (self.resolver.end(&to).await, &source.node) {
            // A domain name, which only the node of the source knows.
            (Err(Error::UnknownEnd { .. } | Error::InvalidEnd(_)), Some(node))
                if to.contains('.') && !to.contains('/') =>
            {
                let daemon = &self.daemons.on(node).await.map_err(failure)?;
                let mut arguments = call.arguments(&[]);
                arguments.extend(
                    source
                        .addresses
                        .first()
                        .map(ToString::to_string)
                        .into_iter()
                        .chain([to]),
                );
                return Runner::in_daemon(self.daemons)
                    .gather(vec![Job { daemon, arguments }], None)
                    .await;
            }
            (found, _) => found.map_err(failure)?,
        };
        let port = Port {
            number: call.port(),
            protocol: protocol.to_lowercase(),
        };
        let mut questions = policy_questions(&source, &destination, &port);
        questions.retain(|it| self.node.as_ref().is_none_or(|node| *node == it.node));
        if questions.is_empty() {
            let place = self.node.as_deref().unwrap_or("a node");
            return Err(Failure::invalid_input(format!(
                "no policy applies between {from} and {to}: they need addresses of the same family, and one of them must be on {place}"
            )));
        }
        let nodes = questions.iter().map(|question| question.node.as_str());
        let daemons = self.daemons.on_each(nodes.collect()).await;
        let daemons = daemons.map_err(failure)?;
        let jobs = questions.into_iter().map(|question| {
            let mut arguments = call.arguments(&["port", "proto"]);
            arguments.push(format!("--proto={}", question.port.protocol));
            arguments.extend(question.port.number.map(|port| format!("--port={port}")));
            arguments.extend([question.from, question.to].map(|address| address.to_string()));
            let daemon = daemons.iter().find(|daemon| daemon.node == question.node);
            let daemon = daemon.ok_or_else(|| failure(Error::NoDaemon(question.node)))?;
            Ok(Job { daemon, arguments })
        });
        let jobs = jobs.collect::<Result<_>>()?;
        Runner::in_daemon(self.daemons).gather(jobs, None).await
    }

    async fn ui(&self, port: u16) -> Result {
        let node = self.announced_daemon().await?.node;

        let ui = Ui::open(self.daemons.clone(), node, port).await;
        let ui = ui.map_err(failure)?;
        print(&ui.url()?)?;
        ui.serve().await?;
        Ok(ExitCode::SUCCESS)
    }
}
