//! `heddle join`: a further node of a cluster.
//!
//! The *issuer* is the node that has created the token. Its answer, the *admission*, has the
//! settings of the cluster and the number of running nodes. To *dial back*, the issuer sends
//! datagrams to this host's ports, which shows whether other nodes can open connections to it.

use std::env;
use std::io::{self, BufRead, IsTerminal, Read};
use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Failure, Result, print, print_error};
use diagnosis::doctor::expect_usable_kernel;
use node_api::Problem;
use node_api::config::{Config, ConfigText, PublicAddress};
use overlay_daemon::commands::{
    Admission, AdmittedAs, Introduction, Token, end_installation, find_public_address,
    request_admission, resolve_reach, vpn_to_issuer,
};

use super::draft::{Draft, expect_free_ports, set_public_address};
use super::readiness::Role;
use super::service::{self, Start};
use super::{rejoin, warn_about_plain_traffic};
use crate::cli::systemd::has_unit;
use crate::cli::{Settings, firewall};

/// The command waits until the node knows this number of peers, if the cluster has them.
const AWAITED_PEERS: usize = 2;
/// The bytes that are read from standard input: more than any token has, with the text around it.
const MAX_INPUT: u64 = 4096;

#[derive(Debug, Args)]
#[command(after_help = "\
Fetches the settings of the cluster from the node that issued the token, and continues as `heddle init`. A reinstalled host replaces \
the node with its name if it has its address or --node-name; another namesake gets a suffix. On a node that works, the command changes nothing; \
with a new token, it repairs any other. Without --public-address, the command finds out whether this host is behind NAT; \
the option also accepts auto (where its packets come from) and none (it cannot be dialed).")]
pub struct Join {
    /// The output of `heddle token create` on a node of the cluster; - reads it from standard
    /// input, which no process list shows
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
        } else {
            join_as_new(&token, text, settings, &self.start, None).await?;
        }
        warn_about_plain_traffic(&settings.load()?)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Joins a host that has never been a node. `attempt` is the configuration of an earlier `join`.
/// Returns false if that attempt goes on.
pub async fn join_as_new(
    token: &Token,
    text: ConfigText,
    settings: &Settings,
    start: &Start,
    attempt: Option<&Config>,
) -> Result<bool> {
    let is_host_name = is_host_name(&text, settings);
    let has_suffix = text.has_generated_name();
    let mut draft = Draft::new(text, settings, start)?;
    // An admission spends a use of the token, so what every cluster needs is checked before it.
    let minimal = Config {
        masquerade: false,
        ..Config::default()
    };
    expect_usable_kernel(&minimal).map_err(unsuitable)?;
    let host = Introduction {
        node_name: draft.node_name.clone(),
        is_host_name,
        has_suffix,
        ..Introduction::default()
    };
    let mut admission = request_admission(token, &host).await?;
    accept_name(&host, &mut admission)?;
    if let Some(attempt) = attempt {
        rejoin::keep_encryption(attempt, &mut admission);
    }
    if let Some(vpn) = vpn_to_issuer(token, &admission)? {
        draft.consider_vpn(&vpn)?;
    }
    let (mut text, config) = draft.complete(&admission.settings).map_err(unsuitable)?;
    if is_host_name {
        text.mark_name_as_generated()?;
    }
    // This only checks that a name in `public_address` resolves. There is no earlier address to
    // prefer.
    resolve_reach(&config, None).await.map_err(unsuitable)?;
    match attempt {
        // Nothing would start the daemon again.
        Some(attempt) if !has_unit(settings) && *attempt == config => {
            return Ok(false);
        }
        Some(attempt) => service::stop_daemon(settings, attempt).await?,
        None => expect_free_ports(&config).await.map_err(unsuitable)?,
    }
    let test_ports = async {
        // The firewall comes first: a closed port would make this host count as hidden behind NAT.
        start.open_firewall(&config).await?;
        Result::Ok(find_public_address(token, &admission, &config).await?)
    };
    let public_address = test_ports.await.inspect_err(|_| close_firewall(&config))?;
    set_public_address(&mut text, public_address.as_ref())?;
    if let Some(attempt) = attempt {
        end_installation(attempt)?;
    }
    let role = Role::Joining(admission.nodes.min(AWAITED_PEERS));
    start.run(settings, Some(&text), role).await?;
    if let Some(address) = &public_address
        && let Some(remark) = reachability_remark(address, &admission)
    {
        print(remark)?;
    }
    Ok(true)
}

/// Whether the operator has written no name.
pub fn is_host_name(text: &ConfigText, settings: &Settings) -> bool {
    settings.node_name.is_none()
        && (!text.has_own("node_name") || text.has_generated_name())
        && env::var_os("HEDDLE_NODE_NAME").is_none()
}

/// Adds a new name to the settings, and says what has become of the node with the wanted one.
pub fn accept_name(host: &Introduction, admission: &mut Admission) -> Result<()> {
    let wanted = &host.node_name;
    let name = &admission.node_name;
    if name != wanted {
        print(&format!(
            "another node is called {wanted}, so this host joins as {name}; if it replaces that node, run `heddle forget {wanted}` on another one"
        ))?;
        admission
            .settings
            .insert("node_name".into(), name.as_str().into());
    }
    if admission.admitted_as == Some(AdmittedAs::Successor) {
        print(&format!(
            "this host replaces the node {name}, which does not answer"
        ))?;
    }
    Ok(())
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

/// Parses the argument, or for `-` standard input. There the token may have several lines, so lines
/// are read until they form a token, the input ends, or a person enters an empty line.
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

/// Closes the firewall again, so that a join that fails before it has written the configuration
/// leaves nothing open.
fn close_firewall(config: &Config) {
    if let Err(error) = firewall::close(config) {
        print_error(&format!("warning: {error}"));
    }
}

/// The failure for a host that cannot run with the cluster's configuration. The usual remedy for
/// `cluster_cidrs` is replaced, since the cluster has chosen its ranges.
fn unsuitable(mut problem: Problem) -> Failure {
    if problem.subject == "\"cluster_cidrs\"" {
        problem.remedy = Some(
            "renumber that network, or create the cluster with `heddle init --cidr CIDR`".into(),
        );
    }
    Failure::configuration(format!("cannot join: {problem}"))
}
