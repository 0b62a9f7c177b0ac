//! `heddle join`: a further node of a cluster.

use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;

use clap::Args;
use itertools::Itertools;
use model::Problem;
use model::config::{Config, ConfigText, Secret};
use model::status::Status;
use overlay_daemon::commands::{Token, request_admission};
use overlay_daemon::inspect::keys_in_force;

use super::draft::{Draft, expect_unchanged};
use super::service::Start;
use crate::cli::Settings;
use crate::cli::output::{Failure, Result, print};

/// With this number of peers, the cluster can have three electors.
const PEERS_FOR_ELECTORS: usize = 2;

#[derive(Debug, Args)]
#[command(after_help = "\
Fetches the settings of the cluster from the node that issued the token, and continues as `heddle init`. On a node of this cluster the \
command can be repeated, also with an expired token.")]
pub struct Join {
    /// The output of `heddle token create` on a node of the cluster
    #[arg(env = "HEDDLE_TOKEN", hide_env_values = true)]
    token: String,
    #[command(flatten)]
    start: Start,
}

impl Join {
    pub async fn run(self, settings: &Settings) -> Result {
        let token: Token = self.token.parse()?;
        let text = ConfigText::read(&settings.config).map_err(Failure::configuration)?;
        if text.names_cluster() {
            expect_same_cluster(&token, settings)?;
            expect_unchanged(settings, None)?;
            self.start.run(settings, None, 0).await?;
            return Ok(ExitCode::SUCCESS);
        }
        let draft = Draft::new(text, settings)?;
        let admission = request_admission(&token, &draft.node_name).await?;
        let (text, config, endpoints) = draft.complete(&admission.settings).map_err(unsuitable)?;
        if let Some(own) = endpoints.iter().find(|ip| {
            config
                .electors
                .iter()
                .any(|elector| address(elector) == Some(**ip))
        }) {
            return Err(Failure::new(format!(
                "cannot join: {own} is the address of an elector, whose state this host lacks: run `heddle electors set` without it on another node first"
            )));
        }
        let peers = admission.nodes.min(PEERS_FOR_ELECTORS);
        let status = self.start.run(settings, Some(&text), peers).await?;
        if let Some(advice) = status.and_then(|status| three_electors(&config, &status)) {
            print(&advice)?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn expect_same_cluster(token: &Token, settings: &Settings) -> Result<()> {
    let config = settings.load()?;
    // Those of the file may have been replaced, but they identify the token with which this node joined.
    let in_force = keys_in_force(&config)?;
    let keys = config.keys.iter().map(Secret::reveal);
    if token.is_for_cluster_with(keys.chain(in_force.iter().map(|key| key.reveal()))) {
        return Ok(());
    }
    Err(Failure::new(format!(
        "cannot join: by {}, this host is a node of another cluster: run `heddle leave` first",
        settings.config.display()
    )))
}

/// The remedies for the first node do not apply: the cluster has chosen its ranges.
fn unsuitable(mut problem: Problem) -> Failure {
    if problem.subject == "\"cluster_cidrs\"" {
        problem.remedy = Some(
            "renumber that network, or create the cluster with `heddle init --cidr CIDR`".into(),
        );
    }
    Failure::configuration(format!("cannot join: {problem}"))
}

fn address(elector: &str) -> Option<IpAddr> {
    let with_port = elector.parse::<SocketAddr>().map(|address| address.ip());
    with_port.or_else(|_| elector.parse()).ok()
}

/// The advice for a cluster that has one elector and three nodes or more.
fn three_electors(config: &Config, status: &Status) -> Option<String> {
    let elector = address(config.electors.iter().exactly_one().ok()?)?;
    let peers = status.peers.values().filter_map(|peer| peer.endpoint);
    let others = peers
        .filter(|ip| *ip != elector)
        .take(1)
        .chain(status.endpoints.first().copied());
    let (second, third) = others.collect_tuple()?;
    Some(format!(
        "Only {elector} grants address ranges to nodes. To tolerate its failure, run:\n\n    heddle electors set {elector} {second} {third}\n"
    ))
}
