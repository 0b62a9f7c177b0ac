//! Lease-based leader election, as in client-go (`tools/leaderelection`). Clocks need not agree:
//! each candidate measures for itself how long the Lease has been unchanged.

use std::time::Duration;

use async_util::publish;
use jiff::Timestamp;
use k8s_client::{ApiError, Client, ErrorKind, Kind};
use node_api::Problem;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{error, info, warn};

const LEASES: Kind = Kind::new("/apis/coordination.k8s.io/v1/leases");
const NAME: &str = "heddle-controller";
/// A candidate takes over a Lease that has been unchanged for this long. This and the next two
/// durations are the defaults of Kubernetes' own controllers.
const DURATION_SECONDS: u32 = 15;
/// The leader gives up this long after its last renewal, and so before a candidate takes over.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const RETRY_PERIOD: Duration = Duration::from_secs(2);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Lease {
    metadata: Metadata,
    spec: LeaseSpec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    resource_version: String,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct LeaseSpec {
    holder_identity: String,
    lease_duration_seconds: u32,
    acquire_time: Option<String>,
    renew_time: Option<String>,
    lease_transitions: i32,
}

/// The result of an attempt to acquire or renew the Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    /// This candidate has the Lease.
    Won,
    /// Another candidate has the Lease.
    Lost,
    /// A request failed, so the holder is unknown.
    Failed,
}

/// One candidate's view of the election.
pub struct Election<'a> {
    client: &'a Client,
    namespace: &'a str,
    identity: String,
    /// The last seen version of the Lease, and when it was first seen.
    observed: Option<(String, Instant)>,
    /// Why this candidate cannot take part.
    problem: watch::Sender<Option<Problem>>,
}

impl<'a> Election<'a> {
    pub fn new(
        client: &'a Client,
        namespace: &'a str,
        identity: String,
        problem: watch::Sender<Option<Problem>>,
    ) -> Self {
        Self {
            client,
            namespace,
            identity,
            observed: None,
            problem,
        }
    }

    /// Waits until this candidate is the leader, and returns when its term will end.
    pub async fn win(&mut self) -> Instant {
        loop {
            let deadline = Instant::now() + RENEW_DEADLINE;
            let attempt = self.attempt().await;
            // The term counts from before the request, so it can be over when a slow response
            // arrives.
            if attempt == Attempt::Won && Instant::now() < deadline {
                info!("{} is the leader", self.identity);
                return deadline;
            }
            sleep(RETRY_PERIOD).await;
        }
    }

    /// Renews the Lease. Returns when this candidate must stop writing.
    pub async fn hold(&mut self, mut deadline: Instant) {
        loop {
            let renewal = timeout_at(deadline, async {
                sleep(RETRY_PERIOD).await;
                let start = Instant::now();
                let attempt = self.attempt().await;
                (start, attempt)
            });
            match renewal.await {
                Ok((start, Attempt::Won)) => deadline = start + RENEW_DEADLINE,
                // The term lasts until the deadline, so the next attempt may still renew it.
                Ok((_, Attempt::Failed)) => {}
                // Another candidate has the Lease, or the deadline has passed.
                Ok((_, Attempt::Lost)) | Err(_) => {
                    warn!("{} is no longer the leader", self.identity);
                    return;
                }
            }
        }
    }

    /// Lets another candidate take over at once. If this fails or takes too long, the Lease expires
    /// instead.
    pub async fn resign(&self) {
        if let Ok(Err(error)) = timeout(RETRY_PERIOD, self.release()).await {
            warn!("cannot release the leader's Lease, so it has to expire: {error}");
        }
    }

    /// Removes this candidate from the Lease, if it is the holder.
    async fn release(&self) -> Result<(), ApiError> {
        let lease: Lease = self.client.get(LEASES, self.namespace, NAME).await?;
        if lease.spec.holder_identity != self.identity {
            return Ok(());
        }
        let without_holder = LeaseSpec {
            holder_identity: String::new(),
            ..lease.spec
        };
        self.replace(&lease.metadata, without_holder).await
    }

    /// Tries to acquire or renew the Lease. Failures are published for `/readyz`, and logged unless
    /// they repeat the previous one.
    async fn attempt(&mut self) -> Attempt {
        let result = self.acquire_or_renew().await;
        let problem = match &result {
            // A conflict only means that another candidate was faster.
            Err(error) if error.kind != ErrorKind::Conflict => Some(error.problem.clone()),
            _ => None,
        };
        if let Some(problem) = &problem
            && self.problem.borrow().as_ref() != Some(problem)
        {
            error!("cannot take part in the leader election: {problem}");
        }
        publish(&self.problem, problem);
        result.unwrap_or(Attempt::Failed)
    }

    /// Writes this candidate into the Lease, unless another one holds it and it has not expired.
    async fn acquire_or_renew(&mut self) -> Result<Attempt, ApiError> {
        let Lease { metadata, spec } = match self.client.get(LEASES, self.namespace, NAME).await {
            Err(error) if error.kind == ErrorKind::NotFound => {
                let spec = self.renewed(LeaseSpec::default());
                let lease = json!({"metadata": {"name": NAME}, "spec": spec});
                self.client.create(LEASES, self.namespace, &lease).await?;
                return Ok(Attempt::Won);
            }
            lease => lease?,
        };
        let unchanged_since = self.observe(&metadata.resource_version);
        let has_expired =
            unchanged_since.elapsed() >= Duration::from_secs(spec.lease_duration_seconds.into());
        let has_other_holder =
            !spec.holder_identity.is_empty() && spec.holder_identity != self.identity;
        if has_other_holder && !has_expired {
            return Ok(Attempt::Lost);
        }
        self.replace(&metadata, self.renewed(spec)).await?;
        Ok(Attempt::Won)
    }

    /// Records the present version of the Lease, and returns when this candidate first saw that
    /// version.
    fn observe(&mut self, version: &str) -> Instant {
        if let Some((known_version, first_seen)) = &self.observed
            && known_version == version
        {
            return *first_seen;
        }
        let now = Instant::now();
        self.observed = Some((version.to_owned(), now));
        now
    }

    /// The content of the Lease after this candidate has acquired or renewed it.
    fn renewed(&self, mut spec: LeaseSpec) -> LeaseSpec {
        // `MicroTime` requires exactly six digits.
        spec.renew_time = Some(format!("{:.6}", Timestamp::now()));
        spec.lease_duration_seconds = DURATION_SECONDS;
        if spec.holder_identity != self.identity {
            spec.holder_identity.clone_from(&self.identity);
            let had_holder = spec.acquire_time.is_some();
            if had_holder {
                spec.lease_transitions = spec.lease_transitions.saturating_add(1);
            }
            spec.acquire_time.clone_from(&spec.renew_time);
        }
        spec
    }

    /// Writes the Lease. Fails with a conflict if it has changed since the version in `read`.
    async fn replace(&self, read: &Metadata, spec: LeaseSpec) -> Result<(), ApiError> {
        let patch = json!({"metadata": {"resourceVersion": read.resource_version}, "spec": spec});
        self.client
            .patch(LEASES, self.namespace, NAME, &patch)
            .await
    }
}
