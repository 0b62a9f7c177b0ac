//! Leader election by a Lease, as in client-go (`tools/leaderelection`). Clocks need not agree: a candidate measures how long the Lease has
//! been unchanged.

use std::time::Duration;

use async_util::publish;
use jiff::Timestamp;
use k8s_client::{ApiError, Client, ErrorKind, Kind};
use node_api::Problem;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

const LEASES: Kind = Kind::new("/apis/coordination.k8s.io/v1/leases");
const NAME: &str = "heddle-controller";
/// The defaults of Kubernetes' own controllers. The leader gives up before a candidate takes over.
const DURATION_SECONDS: u32 = 15;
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

/// One candidate.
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

    /// Returns when this candidate leads, with the time until which it may do so.
    pub async fn win(&mut self) -> Instant {
        loop {
            let deadline = Instant::now() + RENEW_DEADLINE;
            if self.attempt().await == Some(true) && Instant::now() < deadline {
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
                (Instant::now(), self.attempt().await)
            });
            match renewal.await {
                Ok((start, Some(true))) => deadline = start + RENEW_DEADLINE,
                Ok((_, None)) => {}
                Ok((_, Some(false))) | Err(_) => {
                    return warn!("{} is no longer the leader", self.identity);
                }
            }
        }
    }

    /// Lets another candidate take over at once. If this fails, the Lease expires.
    pub async fn resign(&self) {
        let release = async {
            let lease: Lease = self.client.get(LEASES, self.namespace, NAME).await?;
            if lease.spec.holder_identity != self.identity {
                return Ok(());
            }
            self.replace(
                &lease.metadata,
                LeaseSpec {
                    holder_identity: String::new(),
                    ..lease.spec
                },
            )
            .await
        };
        if let Ok(Err(error)) = timeout(RETRY_PERIOD, release).await {
            warn!("{error}");
        }
    }

    /// Whether this candidate has the Lease; `None` if that is unknown.
    async fn attempt(&mut self) -> Option<bool> {
        let result = self.acquire_or_renew().await;
        let failure = result
            .as_ref()
            .err()
            .filter(|error| error.kind != ErrorKind::Conflict);
        let problem = failure.map(|error| error.problem.clone());
        if let Some(problem) = problem
            .as_ref()
            .filter(|problem| self.problem.borrow().as_ref() != Some(problem))
        {
            warn!("{problem}");
        }
        publish(&self.problem, problem);
        result.ok()
    }

    async fn acquire_or_renew(&mut self) -> Result<bool, ApiError> {
        let Lease { metadata, spec } = match self.client.get(LEASES, self.namespace, NAME).await {
            Err(error) if error.kind == ErrorKind::NotFound => {
                let lease =
                    json!({"metadata": {"name": NAME}, "spec": self.renewed(LeaseSpec::default())});
                return self
                    .client
                    .create(LEASES, self.namespace, &lease)
                    .await
                    .map(|()| true);
            }
            lease => lease?,
        };
        self.observed
            .take_if(|(version, _)| *version != metadata.resource_version);
        let (_, since) = self
            .observed
            .get_or_insert_with(|| (metadata.resource_version.clone(), Instant::now()));
        let has_expired =
            since.elapsed() >= Duration::from_secs(spec.lease_duration_seconds.into());
        if spec.holder_identity != self.identity && !spec.holder_identity.is_empty() && !has_expired
        {
            return Ok(false);
        }
        self.replace(&metadata, self.renewed(spec))
            .await
            .map(|()| true)
    }

    fn renewed(&self, mut spec: LeaseSpec) -> LeaseSpec {
        // `MicroTime` requires exactly six digits.
        spec.renew_time = Some(format!("{:.6}", Timestamp::now()));
        spec.lease_duration_seconds = DURATION_SECONDS;
        if spec.holder_identity != self.identity {
            spec.holder_identity.clone_from(&self.identity);
            spec.lease_transitions = spec
                .lease_transitions
                .saturating_add(spec.acquire_time.is_some().into());
            spec.acquire_time.clone_from(&spec.renew_time);
        }
        spec
    }

    /// Fails if the Lease has changed since it was read.
    async fn replace(&self, read: &Metadata, spec: LeaseSpec) -> Result<(), ApiError> {
        let patch = json!({"metadata": {"resourceVersion": read.resource_version}, "spec": spec});
        self.client
            .patch(LEASES, self.namespace, NAME, &patch)
            .await
    }
}
