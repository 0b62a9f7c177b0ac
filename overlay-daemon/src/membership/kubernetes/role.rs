//! Heddle's role on a node where another network's conflist may sort before ours.
//!
//! That file belongs to a working network, which we must leave alone, or it is *stray*: a leftover
//! or a runtime's example, whose pods reach no other node. This module collects the signs, and
//! `decision` turns them into the [`Role`] that the overlay and the Node's condition follow.

mod decision;
mod signs;

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use async_util::ticks;
use k8s_client::{Backoff, Client};
use node_api::config::Config;
use node_host::pod_network::PodNetwork;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;

pub use self::decision::Role;
pub(super) use self::decision::{ConditionRule, Sign};
use self::decision::{Signs, Survey};
use self::signs::OtherNodes;
use super::daemon_set;
use super::published::Published;
use crate::core::{self, State};
use crate::membership::Membership;
use crate::system::clocks;

/// How often to reread files and routes while another network's conflist sorts first. This is
/// shorter than the time a problem takes to reach the Node's condition.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// How often the DaemonSets are listed while the file may be stray.
const LIST_INTERVAL: Duration = Duration::from_secs(60);
/// How long after a boot a network that runs as a host service may take to start. flanneld fails
/// if the overlay has taken its VNI and port by then.
const BOOT_DURATION: Duration = Duration::from_secs(180);

/// Inputs from the Node watch.
pub(super) struct RoleInputs {
    pub own: watch::Receiver<Option<Published>>,
    /// Whether another Node reports `HeddleIsUp`. Never newer than the published [`Membership`].
    pub heddle_elsewhere: watch::Receiver<Sign>,
}

/// Publishes the [`Role`] when first polled, and again whenever a sign changes.
pub(super) async fn run(
    client: &Client,
    state: &State,
    config: &Config,
    inputs: RoleInputs,
) -> Infallible {
    let observer = Observer {
        client,
        state,
        config,
        inputs,
        survey: watch::Sender::default(),
        suspect: watch::Sender::default(),
    };
    tokio::select! {
        never = observer.decide() => match never {},
        never = observer.follow_suspect() => match never {},
    }
}

struct Observer<'a> {
    client: &'a Client,
    state: &'a State,
    config: &'a Config,
    inputs: RoleInputs,
    /// The file that may be stray. The costly signs are read only while there is one.
    suspect: watch::Sender<Option<PathBuf>>,
    survey: watch::Sender<Survey>,
}

impl Observer<'_> {
    /// Never waits for the API server, so the role is never older than its inputs.
    async fn decide(&self) -> Infallible {
        let mut network = self.state.watch::<PodNetwork>();
        let mut own = self.inputs.own.clone();
        let mut heddle_elsewhere = self.inputs.heddle_elsewhere.clone();
        let mut survey = self.survey.subscribe();
        loop {
            let mut signs = self.read_signs(network.borrow_and_update().clone());
            let suspect = signs.suspect().cloned();
            if *self.suspect.borrow() != suspect {
                // The survey was made for another file, or for none.
                self.survey.send_replace(Survey::default());
                self.suspect.send_replace(suspect);
            }
            signs.survey = *survey.borrow_and_update();
            let role = Role::decide(&signs);
            if *self.state.output::<Role>().borrow() != role {
                debug!(?signs, ?role, "this node's role has changed");
                core::publish(&self.state.output(), role);
            }
            let has_other_file = matches!(signs.network, PodNetwork::Other { .. });
            tokio::select! {
                Ok(()) = network.changed() => {}
                Ok(()) = own.changed() => {}
                Ok(()) = heddle_elsewhere.changed() => {}
                Ok(()) = survey.changed() => {}
                () = ticks::next(CHECK_INTERVAL), if has_other_file => {}
            }
        }
    }

    /// All signs except the survey.
    fn read_signs(&self, network: PodNetwork) -> Signs {
        let mut signs = Signs {
            network,
            is_booting: clocks::boot_time() < BOOT_DURATION,
            is_migrating: !self.config.previous_devices.is_empty(),
            heddle_elsewhere: *self.inputs.heddle_elsewhere.borrow(),
            ..Signs::default()
        };
        if let Some(own) = &*self.inputs.own.borrow() {
            signs.has_crio = own.has_crio;
            signs.has_foreign_condition = own.has_foreign_condition();
        }
        if let PodNetwork::Other { file, plugin } = &signs.network {
            let own_cidrs = self.state.watch::<Membership>().borrow().own_cidrs.clone();
            signs.has_plugin = signs::is_installed(plugin);
            signs.has_routed_addresses = signs::assigns_routed_addresses(file, &own_cidrs);
        }
        signs
    }

    /// Runs a new survey for each suspect.
    async fn follow_suspect(&self) -> Infallible {
        let mut suspect = self.suspect.subscribe();
        loop {
            let has_suspect = suspect.borrow_and_update().is_some();
            tokio::select! {
                // A late answer must not count for the next suspect.
                biased;
                Ok(()) = suspect.changed() => {}
                never = self.follow_routes(), if has_suspect => match never {},
                never = self.follow_daemon_sets(), if has_suspect => match never {},
            }
        }
    }

    async fn follow_routes(&self) -> Infallible {
        let membership = self.state.watch::<Membership>();
        loop {
            let nodes = OtherNodes::new(&membership.borrow(), &self.config.cluster_cidrs);
            let routes = nodes.find_foreign_route().await;
            self.survey.send_modify(|survey| survey.routes = routes);
            ticks::next(CHECK_INTERVAL).await;
        }
    }

    /// Periodically looks for another network's DaemonSet on this node. Errors are not reported as
    /// node problems, because custom manifests may not grant the permission to list DaemonSets.
    async fn follow_daemon_sets(&self) -> Infallible {
        let own = &self.inputs.own;
        let mut backoff = Backoff::default();
        loop {
            let labels = own.borrow().as_ref().map(|node| node.labels.clone());
            let Some(labels) = labels else {
                ticks::next(CHECK_INTERVAL).await;
                continue;
            };
            let node = &self.config.node_name;
            let mut delay = LIST_INTERVAL;
            let sign = match daemon_set::has_other_network(self.client, node, &labels).await {
                Ok(is_found) => {
                    backoff.reset();
                    Sign::of(is_found)
                }
                Err(error) => {
                    debug!(%error, "cannot look for another network's DaemonSet");
                    if !error.is_rejection() {
                        delay = backoff.advance_after(&error);
                    }
                    Sign::Unreadable
                }
            };
            self.survey.send_modify(|survey| survey.daemon_set = sign);
            sleep(delay).await;
        }
    }
}
