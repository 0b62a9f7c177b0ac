//! `heddle leave`: undoes `heddle init` and `heddle join`, but leaves the binaries installed.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use cli_common::output::{Failure, Result, print, print_error};
use hyper::Method;
use local_node::api;
use node_api::config::{Config, MembershipKind};
use node_api::host::identity::StoredIdentity;
use node_api::socket::electors::ChangeState;
use node_api::status::PeerState;
use tokio::time::sleep;

use crate::draft::{AUTOMATIC_ELECTORS, DIRECT_ACCESS, PREFER_IPV4, PUBLIC_ADDRESS};
use crate::kept_secrets::KeptSecrets;
use crate::settings::Settings;
use crate::systemd::has_unit;
use crate::tunnels::TRUSTED_NETWORKS;
use crate::{cleanup, electors, firewall, service};

/// How long the daemon gets to notify its peers.
const FAREWELL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which an elector repeats its request to resign. One request may not be enough,
/// because the nodes proposed as replacements may be leaving too.
const RESIGNATION_INTERVAL: Duration = Duration::from_secs(3);
/// If this node cannot leave because it is still needed as an elector, it waits this long for
/// another node to leave or to take over. After this time, any proposal that names this node as an
/// elector has expired.
const PATIENCE: Duration = Duration::from_secs(12);

const OTHER_SERVICE_MANAGER: &str = "note: if a service manager runs Heddle, stop and disable \
    the service (OpenRC: `rc-service heddle stop; rc-update del heddle default`), then run \
    `heddle cleanup`; otherwise it starts the daemon again";

#[derive(Debug, Args)]
#[command(after_help = "\
Stops and disables the service, removes everything that `heddle cleanup` removes, and resets the \
cluster's settings in the configuration file. The binaries stay installed.")]
pub struct Leave {
    /// Leave even if the daemon is not running, or if the electors (the nodes that assign subnets)
    /// would lose their quorum
    #[arg(long)]
    pub(crate) force: bool,
    /// Set by `heddle uninstall`, which prints its own advice on service managers and leftover
    /// secrets.
    #[arg(skip)]
    pub(crate) is_uninstalling: bool,
}

impl Leave {
    pub async fn run(self, settings: &Settings) -> Result {
        let mut text = settings.read_text()?;
        let config = settings.load_optional()?;
        if !text.names_cluster() && StoredIdentity::load(&config.state_dir).is_none() {
            print("this host is not in a cluster")?;
            return Ok(ExitCode::SUCCESS);
        }
        check_can_leave(&config)?;
        let secrets = KeptSecrets::new(&config, &settings.config);
        let is_released = match tell_peers(&config).await {
            // With --force, the node leaves even if it cannot tell its peers. The last line of
            // output then says how to release the node's CIDRs.
            Err(_) if self.force => false,
            Err(failure) => return Err(self.with_way_out(failure)),
            Ok(is_released) => is_released,
        };
        if !self.is_uninstalling && !has_unit(settings) {
            print_error(OTHER_SERVICE_MANAGER);
        }
        service::stop(settings, &config).await?;
        if let Err(error) = docker_driver::remove(&config).await {
            print_error(&format!("warning: {error}"));
        }
        // `clean_node` below would also remove the firewall rules, but we discard its report.
        // Remove the rules here, so that we can tell the operator.
        for rules in firewall::close(&config)? {
            print(&format!("removed {rules}"))?;
        }
        cleanup::check_daemon_stopped(&config).await?;
        cleanup::clean_node(&config)?;
        if settings.config.exists() {
            text.forget_cluster()?;
            text.unset(PUBLIC_ADDRESS)?;
            text.unset(AUTOMATIC_ELECTORS)?;
            text.unset(DIRECT_ACCESS)?;
            text.unset(TRUSTED_NETWORKS)?;
            text.unset(PREFER_IPV4)?;
            text.write()?;
        }
        if !self.is_uninstalling {
            secrets.print()?;
        }
        let name = &config.node_name;
        print(&format!("{name} has left the cluster"))?;
        if !is_released {
            print(&format!(
                "next: run `heddle forget {name}` on another node to release this node's subnets"
            ))?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Appends the advice to use `--force`, because the remedies in the daemon's error work only
    /// while other nodes are running.
    fn with_way_out(&self, failure: Failure) -> Failure {
        let command = if self.is_uninstalling {
            "uninstall"
        } else {
            "leave"
        };
        failure.followed_by(&format!(
            "; if you cannot, or the other nodes are gone for good, run `heddle {command} --force`"
        ))
    }
}

/// Fails if the cluster does not use gossip, or if this node still has containers.
fn check_can_leave(config: &Config) -> Result<()> {
    if config.membership != MembershipKind::Gossip {
        return Err(Failure::new(
            "cannot leave: \"membership\" is not \"gossip\": stop the daemon, and run `heddle cleanup`",
        ));
    }
    cleanup::check_no_containers(config, "leave")
}

/// Asks the daemon to tell its peers that this node is leaving. If the node is an elector, first
/// tries to hand that role over. Returns true if a peer is reachable, or if there are no peers.
/// Otherwise, the operator has to release this node's CIDRs with `heddle forget`.
async fn tell_peers(config: &Config) -> Result<bool> {
    if !api::is_daemon_running(config).await {
        return Err(Failure::unavailable(
            "cannot leave: the daemon is not running, so it cannot tell the other nodes: start it",
        ));
    }
    // Read the peers first, to get their states from before this node leaves.
    let peers = api::status(config).await?.peers;
    retire(config).await?;
    sleep(FAREWELL).await;
    let is_lost = |state| matches!(state, PeerState::Down | PeerState::Unreachable);
    Ok(peers.is_empty() || peers.values().any(|peer| !is_lost(peer.state)))
}

/// Asks the daemon to leave the cluster. If the daemon refuses, retries for as long as the electors
/// or the number of peers keep changing, which happens when several hosts leave at once.
async fn retire(config: &Config) -> Result<()> {
    let request = |route| api::call::<()>(config, Method::POST, route);
    let mut known_state = None;
    let mut changed_at = Instant::now();
    let mut next_resignation = Instant::now();
    loop {
        let peers = api::status(config).await?.peers.len();
        let Ok(list) = electors::status(config).await else {
            // Gossip hasn't started. Send the request anyway, because the daemon's error tells the
            // operator what to do.
            return request("/leave").await;
        };
        let is_handover = list.change == ChangeState::Handover;
        let state = Some((list.number, is_handover, peers));
        if state != known_state {
            known_state = state;
            changed_at = Instant::now();
            next_resignation = changed_at;
        }
        let patience = if is_handover {
            electors::HANDOVER_TIMEOUT
        } else {
            PATIENCE
        };
        if changed_at.elapsed() > patience || (peers == 0 && !list.automatic) {
            return request("/leave").await;
        }
        if request("/leave").await.is_ok() {
            return Ok(());
        }
        if list.automatic && !is_handover && Instant::now() >= next_resignation {
            request("/resign").await?;
            next_resignation = Instant::now() + RESIGNATION_INTERVAL;
        }
        sleep(POLL_INTERVAL).await;
    }
}
