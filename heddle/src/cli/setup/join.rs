//! `heddle join`: a further node of a cluster.
//!
//! The *issuer* is the node that has created the token. Its answer, the *admission*, has the settings of the cluster
//! and the number of running nodes. To *dial back*, the issuer sends datagrams to this host's ports, which shows
//! whether other nodes can open connections to it.

use std::io::{self, BufRead, IsTerminal, Read};
use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Failure, Result, print, print_error};
use node_api::Problem;
use node_api::config::{Config, ConfigText, PublicAddress};
use overlay_daemon::commands::{
    Admission, Token, find_public_address, request_admission, resolve_reach,
};

use super::draft::{Draft, expect_free_ports, set_public_address};
use super::readiness::Role;
use super::rejoin;
use super::service::Start;
use crate::cli::{Settings, firewall};

/// The command waits until the node knows this number of peers, if the cluster has them.
const AWAITED_PEERS: usize = 2;
/// The bytes that are read from standard input: more than any token has, with the text around it.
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
        // A new host has no node key to present.
        let admission = request_admission(&token, &draft.node_name, None).await?;
        rejoin::print_succession(&admission, &draft.node_name)?;
        let (mut text, config) = draft.complete(&admission.settings).map_err(unsuitable)?;
        expect_free_ports(&config).await.map_err(unsuitable)?;
        // This only checks that a name in `public_address` resolves. There is no earlier address to prefer.
        resolve_reach(&config, None).await.map_err(unsuitable)?;
        let public_address = match self.open_and_test_ports(&token, &admission, &config).await {
            Ok(address) => address,
            Err(failure) => {
                close_firewall(&config);
                return Err(failure);
            }
        };
        set_public_address(&mut text, public_address.as_ref())?;
        let role = Role::Joining(admission.nodes.min(AWAITED_PEERS));
        self.start.run(settings, Some(&text), role).await?;
        if let Some(address) = &public_address
            && let Some(remark) = reachability_remark(address, &admission)
        {
            print(remark)?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Opens the firewall, and lets the issuer dial back. Returns the value for `public_address`, if the host needs one.
    async fn open_and_test_ports(
        &self,
        token: &Token,
        admission: &Admission,
        config: &Config,
    ) -> Result<Option<PublicAddress>> {
        // The firewall comes first: a closed port would make this host count as hidden behind NAT.
        self.start.open_firewall(config).await?;
        Ok(find_public_address(token, admission, config).await?)
    }
}

/// Tells the operator how the other nodes reach this host, if the command has found that out.
fn reachability_remark(address: &PublicAddress, admission: &Admission) -> Option<&'static str> {
    let is_by_ipv6 = admission.is_by_global_ipv6();
    match address {
        PublicAddress::Auto if is_by_ipv6 => Some("the other nodes reach this host by IPv6"),
        PublicAddress::Hidden if is_by_ipv6 => Some(
            "this host cannot be dialed by IPv6: it dials the other nodes, or reaches them through an elector",
        ),
        PublicAddress::Auto => Some("this host is behind NAT, and its router forwards the ports"),
        PublicAddress::Hidden => Some(
            "this host is behind NAT: it dials the other nodes, or reaches them through an elector",
        ),
        _ => None,
    }
}

/// Parses the argument, or for `-` standard input. There the token may have several lines, so lines are read until they
/// form a token, the input ends, or a person enters an empty line.
fn read_token(argument: &str) -> Result<Token> {
    if argument != "-" {
        return Ok(argument.parse()?);
    }
    let is_terminal = io::stdin().is_terminal();
    let mut input = io::stdin().lock().take(MAX_INPUT);
    let mut pasted = Vec::new();
    loop {
        let line_start = pasted.len();
        let line_length = input.read_until(b'\n', &mut pasted)?;
        let token = String::from_utf8_lossy(&pasted).parse::<Token>();
        let has_text = !pasted.trim_ascii().is_empty();
        let has_given_up = is_terminal && has_text && pasted[line_start..].trim_ascii().is_empty();
        let is_at_end = line_length == 0;
        if token.is_ok() || is_at_end || has_given_up {
            return Ok(token?);
        }
        if is_terminal && has_text {
            print_error("this is no complete token yet: paste the rest, or press Enter to end");
        }
    }
}

/// Closes the firewall again, so that a join that fails before it has written the configuration leaves nothing open.
fn close_firewall(config: &Config) {
    if let Err(error) = firewall::close(config) {
        print_error(&format!("warning: {error}"));
    }
}

/// The failure for a host that cannot run with the cluster's configuration. The usual remedy for `cluster_cidrs` is
/// replaced, since the cluster has chosen its ranges.
fn unsuitable(mut problem: Problem) -> Failure {
    if problem.subject == "\"cluster_cidrs\"" {
        problem.remedy = Some(
            "renumber that network, or create the cluster with `heddle init --cidr CIDR`".into(),
        );
    }
    Failure::configuration(format!("cannot join: {problem}"))
}
