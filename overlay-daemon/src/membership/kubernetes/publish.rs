//! Publishes this node's addresses and health on its Node object, with one write per change.
//!
//! The health is the condition `NetworkUnavailable`, so its status `True` means that the pod
//! network does not work. Kubernetes then taints the Node, so the [`Role`] decides whether
//! that status may be published.

use std::convert::Infallible;
use std::future::pending;
use std::net::IpAddr;
use std::time::Duration;

use async_util::ticks;
use gossip::PublicKey;
use jiff::Timestamp;
use k8s_client::{ApiError, Backoff, Client};
use netlink::Mac;
use node_api::config::Config;
use node_api::names::vtep_mac;
use node_api::{Problem, TunnelKeys};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::api::{
    CAPABILITIES, CONDITION, ENDPOINTS, KubeNode, PUBLIC_KEY, UP, VTEP_MAC, WIREGUARD_KEYS,
};
use super::published::{Annotations, Published};
use super::role::{ConditionRule, Role};
use super::{daemon_set, key_annotation, node_set};
use crate::core::conditions::Impact;
use crate::core::health::{Health, Verdict};
use crate::core::{self, State};

/// How long to wait for the watch to report a write before repeating the write.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the last write may delay the exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct PublisherInputs {
    /// The key with which this node signs the addresses of its new pods; `None` if it cannot be
    /// stored.
    pub key: Option<PublicKey>,
    pub tunnel_keys: watch::Receiver<Option<TunnelKeys>>,
    pub endpoints: watch::Receiver<Vec<IpAddr>>,
    pub is_trusting: watch::Receiver<bool>,
    pub uses_relays: watch::Receiver<bool>,
    /// As reported by the watch; `None` while there is no Node.
    pub published: watch::Receiver<Option<Published>>,
}

/// Updates the Node whenever an input changes, and a last time when the daemon stops. Reports
/// failures through `error`.
pub(super) async fn run(
    client: &Client,
    state: &State,
    config: &Config,
    inputs: PublisherInputs,
    error: watch::Sender<Option<ApiError>>,
) -> Infallible {
    let mut exit = state.exit_guard();
    let mut publisher = Publisher {
        client,
        state,
        config,
        inputs,
        health: state.watch(),
        role: state.watch(),
        own_problem: None,
        annotations: LastWrite(None),
        condition: LastWrite(None),
        is_condition_in_flight: false,
    };
    tokio::select! {
        biased;
        _ = exit.requested() => {}
        never = publisher.follow(&error) => match never {},
    }
    // Try only once, so that this daemon never overwrites its successor's condition.
    if state.is_stopping() && config.network_policy && config.is_in_pod() {
        match timeout(EXIT_TIMEOUT, publisher.write_last_condition()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!("cannot set {CONDITION} before exiting: {error}"),
            Err(_) => {
                tracing::warn!(
                    "cannot set {CONDITION} before exiting: the API server does not answer"
                )
            }
        }
    }
    drop(exit);
    pending().await
}

struct Publisher<'a> {
    client: &'a Client,
    state: &'a State,
    config: &'a Config,
    inputs: PublisherInputs,
    health: watch::Receiver<Health>,
    role: watch::Receiver<Role>,
    /// The last rejection of a write, which the membership source reports as a problem.
    own_problem: Option<Problem>,
    annotations: LastWrite<Annotations>,
    condition: LastWrite<Option<(String, String)>>,
    /// Set if the last condition patch got no response, so it may or may not have been applied.
    is_condition_in_flight: bool,
}

/// The wanted value of `NetworkUnavailable`.
struct NodeCondition {
    status: &'static str,
    reason: &'static str,
    message: String,
}

impl Publisher<'_> {
    /// Writes after each change of an input, and repeats a failed write with a back-off.
    async fn follow(&mut self, error: &watch::Sender<Option<ApiError>>) -> Infallible {
        let mut backoff = Backoff::default();
        loop {
            if let Err(failure) = self.write().await {
                if error.borrow().as_ref() != Some(&failure) {
                    tracing::warn!("{failure}");
                }
                if failure.is_rejection() {
                    self.own_problem = Some(failure.problem.clone());
                }
                let delay = backoff.advance_after(&failure);
                core::publish(error, Some(failure));
                sleep(delay).await;
                continue;
            }
            backoff.reset();
            core::publish(error, None);
            let expiries = [self.annotations.expiry(), self.condition.expiry()];
            tokio::select! {
                Ok(()) = self.inputs.published.changed() => {}
                Ok(()) = self.inputs.tunnel_keys.changed() => {}
                Ok(()) = self.inputs.endpoints.changed() => {}
                Ok(()) = self.inputs.is_trusting.changed() => {}
                Ok(()) = self.inputs.uses_relays.changed() => {}
                Ok(()) = self.health.changed() => {}
                Ok(()) = self.role.changed() => {}
                () = ticks::until(expiries.into_iter().flatten().min()) => {}
            }
        }
    }

    /// Writes the values that differ.
    async fn write(&mut self) -> Result<(), ApiError> {
        let Some(published) = self.inputs.published.borrow_and_update().clone() else {
            return Ok(());
        };
        self.write_annotations(&published).await?;
        match self.wanted_condition(&published) {
            Some(condition) => self.write_condition(&published, condition).await,
            None => Ok(()),
        }
    }

    /// Runs at exit. Keeps the scheduler away if no daemon will replace this one, since no pod can
    /// start without a daemon.
    ///
    /// After a rollout or a removal, the condition is left alone: the node still forwards packets,
    /// and setting it would make MetalLB withdraw the node's addresses.
    async fn write_last_condition(&mut self) -> Result<(), ApiError> {
        let Some(published) = self.inputs.published.borrow().clone() else {
            return Ok(());
        };
        if self.role.borrow().condition != ConditionRule::Health {
            return Ok(());
        }
        if !daemon_set::excludes(self.client, &self.config.node_name, &published.labels).await? {
            return Ok(());
        }
        let condition = NodeCondition {
            status: "True",
            reason: "HeddleIsStopped",
            message: "the DaemonSet excludes this node, and with \"network_policy\" no pod starts without the daemon: start it again".into(),
        };
        self.write_condition(&published, condition).await
    }

    /// Patches the annotations, unless the Node has the wanted values.
    async fn write_annotations(&mut self, published: &Published) -> Result<(), ApiError> {
        let key = self.inputs.key.as_ref();
        let mut wanted = annotations(self.config, key, &self.inputs.endpoints.borrow_and_update());
        let keys = *self.inputs.tunnel_keys.borrow_and_update();
        let is_trusting = *self.inputs.is_trusting.borrow_and_update();
        if *self.inputs.uses_relays.borrow_and_update()
            && let Some(capabilities) = wanted.get_mut(CAPABILITIES)
        {
            *capabilities = format!("{capabilities},{}", node_set::USES_RELAYS);
        }
        let has_keys = published.annotations.contains_key(WIREGUARD_KEYS);
        // `wanted` is empty while this node has no address, and then nothing is written.
        if !wanted.is_empty() && (keys.is_some() || has_keys) {
            // An empty value replaces the keys of a node that no longer encrypts.
            let value = keys.map(|keys| key_annotation::encode(&keys, is_trusting));
            wanted.insert(WIREGUARD_KEYS.to_owned(), value.unwrap_or_default());
        }
        let current = self
            .annotations
            .current(&published.annotations, published.version);
        if wanted
            .iter()
            .all(|(key, value)| current.get(key) == Some(value))
        {
            return Ok(());
        }
        // The `status` subresource also accepts metadata, and unlike access to the whole Node it
        // doesn't let us change the spec, such as taints.
        let version = self
            .patch(&json!({"metadata": {"annotations": wanted}}))
            .await?;
        tracing::info!(
            endpoints = wanted.get(ENDPOINTS),
            "updated the annotations of this Node"
        );
        self.annotations
            .record(&published.annotations, wanted, version);
        Ok(())
    }

    /// Returns the condition to write, or `None` to leave it unchanged.
    fn wanted_condition(&mut self, published: &Published) -> Option<NodeCondition> {
        let of_health = self.condition_of_health();
        let rule = self.role.borrow_and_update().condition;
        let health_says = |status| {
            let condition = of_health.as_ref();
            condition.is_some_and(|condition| condition.status == status)
        };
        let not_in_use = published.is_own_condition.then(|| NodeCondition {
            status: "False",
            reason: "HeddleIsNotInUse",
            message: "this node's pods may use another network".into(),
        });
        match rule {
            ConditionRule::Health => of_health,
            ConditionRule::Taint if health_says("True") => of_health,
            ConditionRule::Recovery if health_says("False") && !published.has_status("False") => {
                of_health
            }
            ConditionRule::Recovery | ConditionRule::LiftTaint if published.has_status("True") => {
                not_in_use
            }
            ConditionRule::Withdraw => not_in_use,
            _ => None,
        }
    }

    /// The condition that reflects this node's health, or `None` while the health is unknown and
    /// the previous daemon's value should stay.
    fn condition_of_health(&mut self) -> Option<NodeCondition> {
        let verdict = self.health.borrow_and_update().new_pods.clone();
        let failing = match verdict {
            Verdict::Unknown => return None,
            Verdict::Ok => None,
            // The problem is that our own last write was rejected. A successful write resolves
            // that, so report the next problem instead, if there is one.
            Verdict::Failing(condition)
                if Some(&condition.problem) == self.own_problem.as_ref() =>
            {
                let conditions = self.state.conditions();
                let other = conditions
                    .problems()
                    .find(|other| **other != condition.problem);
                other.map(|problem| (condition.impact, problem.to_string()))
            }
            Verdict::Failing(condition) => Some((condition.impact, condition.problem.to_string())),
        };
        let (status, reason, message) = match failing {
            None => ("False", UP, "Heddle carries this node's pod traffic".into()),
            Some((Impact::NoTraffic, why)) => ("True", "HeddleIsBroken", why),
            Some((_, why)) => ("True", "HeddleIsWaiting", why),
        };
        Some(NodeCondition {
            status,
            reason,
            message,
        })
    }

    /// Patches the condition, unless the Node is known to have this status and message.
    async fn write_condition(
        &mut self,
        published: &Published,
        condition: NodeCondition,
    ) -> Result<(), ApiError> {
        let NodeCondition {
            status,
            reason,
            message,
        } = condition;
        let wanted = Some((status.to_owned(), message.clone()));
        let current = self
            .condition
            .current(&published.condition, published.version);
        if *current == wanted && !self.is_condition_in_flight {
            return Ok(());
        }
        let mut body = json!({
            "type": CONDITION,
            "status": status,
            "reason": reason,
            "message": message,
            "lastHeartbeatTime": now(),
        });
        if current.as_ref().is_none_or(|(before, _)| before != status) {
            body["lastTransitionTime"] = now();
        }
        self.is_condition_in_flight = true;
        let result = self.patch(&json!({"status": {"conditions": [body]}})).await;
        self.is_condition_in_flight = result.as_ref().is_err_and(|error| !error.is_rejection());
        let version = result?;
        self.condition.record(&published.condition, wanted, version);
        tracing::info!(
            status,
            reason,
            "set this Node's condition {CONDITION} to {status}: {message}"
        );
        Ok(())
    }

    /// Patches the status of this node's Node, and returns its new resource version.
    async fn patch(&self, patch: &Value) -> Result<Option<u64>, ApiError> {
        let name = &self.config.node_name;
        self.client.patch_status::<KubeNode>(name, patch).await
    }
}

/// Remembers the last write to one part of the Node until the watch reports it.
struct LastWrite<T>(Option<Write<T>>);

struct Write<T> {
    before: T,
    after: T,
    /// The resource version of the Node after the write.
    version: Option<u64>,
    expiry: Instant,
}

impl<T: Clone + PartialEq> LastWrite<T> {
    /// The API server's current value, given what the watch last reported. A report with a later
    /// version wins even if it shows the old value, since someone must have written that value
    /// back. Forgets the write once a report supersedes it.
    fn current<'a>(&'a mut self, reported: &'a T, version: Option<u64>) -> &'a T {
        let is_superseded = self.0.as_ref().is_some_and(|write| {
            write.before != *reported
                || write.version.is_some_and(|written| Some(written) < version)
                || write.expiry <= Instant::now()
        });
        if is_superseded {
            self.0 = None;
        }
        self.0.as_ref().map_or(reported, |write| &write.after)
    }

    /// Notes a write that has changed the value from `reported` to `after`.
    fn record(&mut self, reported: &T, after: T, version: Option<u64>) {
        self.0 = Some(Write {
            before: reported.clone(),
            after,
            version,
            expiry: Instant::now() + CONFIRMATION_TIMEOUT,
        });
    }

    /// When the unconfirmed write expires, or `None` if it already has.
    fn expiry(&self) -> Option<Instant> {
        let expiry = self.0.as_ref()?.expiry;
        (expiry > Instant::now()).then_some(expiry)
    }
}

/// The annotations that this node publishes, except for the WireGuard keys; none while it has no
/// address.
fn annotations(config: &Config, key: Option<&PublicKey>, endpoints: &[IpAddr]) -> Annotations {
    // Don't publish a brief loss of the address.
    if endpoints.is_empty() {
        return Annotations::new();
    }
    let endpoints: Vec<_> = endpoints.iter().map(ToString::to_string).collect();
    let mac = Mac::from(vtep_mac(&config.node_name));
    let settings = [
        (ENDPOINTS, endpoints.join(",")),
        (VTEP_MAC, mac.to_string()),
        (CAPABILITIES, node_set::capabilities(config)),
    ];
    let key = key.map(|key| (PUBLIC_KEY, key.to_string()));
    settings
        .into_iter()
        .chain(key)
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// The current time in the format of Kubernetes: UTC with seconds.
fn now() -> Value {
    format!("{:.0}", Timestamp::now()).into()
}

#[cfg(test)]
mod tests;
