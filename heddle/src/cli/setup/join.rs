//! `heddle join`: a further node of a cluster.

use std::io::{self, BufRead, IsTerminal, Read};
use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Failure, Result, print, print_error};
use node_api::Problem;
use node_api::config::{Config, ConfigText, PublicAddress};
use overlay_daemon::commands::{Token, find_public_address, request_admission, resolve_reach};

use super::draft::{Draft, set_public_address};
use super::readiness::Role;
use super::rejoin;
use super::service::Start;
use crate::cli::{Settings, firewall};

/// The command waits until the node knows this number of peers, if the cluster has them.
const AWAITED_PEERS: usize = 2;
/// More than any token has, with the text around it.
const MAX_INPUT: u64 = 4096;

#[derive(Debug, Args)]
#[command(after_help = "\
Fetches the settings of the cluster from the node that issued the token, and continues as `heddle init`. A reinstalled host replaces \
the node with its name. On a node of this cluster the command can be repeated, also with an expired token; it brings back a node that was \
removed, has lost its state or lacks the key. Without --public-address, the command finds out whether this host is behind NAT; \
the option also accepts auto (where its packets come from) and none (it cannot be dialed).")]
pub struct Join {
    /// The output of `heddle token create` on a node of the cluster; - reads it from standard input, which no process list shows
    #[arg(env = "HEDDLE_TOKEN", hide_env_values = true, required = true)]
    token: Vec<String>,
    #[command(flatten)]
    start: Start,
}

impl Join {
    pub async fn run(self, settings: &Settings) -> Result {
        // The shell splits a token that was pasted with a space or a line break.
        let token = read_token(&self.token.join(" "))?;
        let text = ConfigText::read(&settings.config).map_err(Failure::configuration)?;
        if text.names_cluster() {
            rejoin::run(&token, text, settings, &self.start).await?;
            return Ok(ExitCode::SUCCESS);
        }
        let draft = Draft::new(text, settings, &self.start)?;
        let admission = request_admission(&token, &draft.node_name, None).await?;
        rejoin::print_succession(&admission, &draft.node_name)?;
        let (mut text, config) = draft.complete(&admission.settings).map_err(unsuitable)?;
        resolve_reach(&config, None).await.map_err(unsuitable)?;
        // Before the issuer dials back: a closed port would make this host count as hidden behind NAT.
        let result = async {
            self.start.open_firewall(&config)?;
            Ok(find_public_address(&token, &admission, &config).await?)
        };
        let public = result
            .await
            .inspect_err(|_: &Failure| close_firewall(&config))?;
        set_public_address(&mut text, public.as_ref())?;
        self.start
            .run(
                settings,
                Some(&text),
                Role::Joining(admission.nodes.min(AWAITED_PEERS)),
            )
            .await?;
        match public {
            Some(PublicAddress::Auto) if admission.is_by_global_ipv6() => {
                print("the other nodes reach this host by IPv6")?
            }
            Some(PublicAddress::Hidden) if admission.is_by_global_ipv6() => print(
                "this host cannot be dialed by IPv6: it dials the other nodes, or reaches them through an elector",
            )?,
            Some(PublicAddress::Auto) => {
                print("this host is behind NAT, and its router forwards the ports")?
            }
            Some(PublicAddress::Hidden) => print(
                "this host is behind NAT: it dials the other nodes, or reaches them through an elector",
            )?,
            _ => {}
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Standard input may have the token in several lines.
fn read_token(argument: &str) -> Result<Token> {
    if argument != "-" {
        return Ok(argument.parse()?);
    }
    let is_terminal = io::stdin().is_terminal();
    let mut input = io::stdin().lock().take(MAX_INPUT);
    let mut pasted = Vec::new();
    loop {
        let start = pasted.len();
        let length = input.read_until(b'\n', &mut pasted)?;
        let token = String::from_utf8_lossy(&pasted).parse::<Token>();
        let has_text = !pasted.trim_ascii().is_empty();
        let has_given_up = is_terminal && has_text && pasted[start..].trim_ascii().is_empty();
        if token.is_ok() || length == 0 || has_given_up {
            return Ok(token?);
        }
        if is_terminal && has_text {
            print_error("this is no complete token yet: paste the rest, or press Enter to end");
        }
    }
}

/// A join that fails before it has written the configuration leaves nothing open.
fn close_firewall(config: &Config) {
    if let Err(error) = firewall::close(config) {
        print_error(&format!("warning: {error}"));
    }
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
