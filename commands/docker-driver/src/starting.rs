//! Finds out which container Docker is starting, for address requests that don't name the
//! container.
//!
//! Docker holds a container's lock while it sets up the container's networks. An API request about
//! that container therefore hangs, whereas a request about any other container is answered at once.
//! We send such a request, called a *probe*, for each candidate, and see which probes hang.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::nullable;
use itertools::Itertools;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::addresses::Vacancies;
use super::api::Api;
use super::network;
use super::protocol::AddressRequest;

/// The API path that lists the `created`, `exited` and `restarting` containers. This request takes
/// no container's lock.
const STOPPED: &str = "/containers/json?all=1&filters=%7B%22status%22%3A%5B%22created%22%2C%22exited%22%2C%22restarting%22%5D%7D";
/// How long to wait for the next answer to a probe. The remaining probes count as hanging once this
/// time has run out twice: before and after Docker answers a request that takes no lock.
const SILENCE: Duration = Duration::from_millis(15);
const DEADLINE: Duration = Duration::from_secs(1);
/// A running container can be reconnected to a network, so this many of the most recently used
/// candidates are probed even if they are not stopped.
const MAX_RUNNING: usize = 8;

/// A container in Docker's list.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Summary {
    #[serde(deserialize_with = "nullable")]
    names: Vec<String>,
    /// In seconds since 1970.
    pub created: i64,
    #[serde(deserialize_with = "nullable")]
    pub labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "nullable")]
    pub mounts: Vec<Value>,
    network_settings: Value,
}

impl Summary {
    /// Docker also lists the names of legacy links, which have a second slash.
    pub fn name(&self) -> &str {
        let mut names = self.names.iter().map(|it| it.trim_start_matches('/'));
        names.find(|it| !it.contains('/')).unwrap_or_default()
    }

    /// Whether the container would make such a request on the network with this name and id.
    fn could_send(&self, request: &AddressRequest, [name, id]: [&str; 2]) -> bool {
        let key = if request.pool.cidr.is_ipv4() {
            "IPv4Address"
        } else {
            "IPv6Address"
        };
        let mut networks = self.network_settings["Networks"]
            .as_object()
            .into_iter()
            .flatten();
        networks.any(|(network, settings)| {
            let fixed = settings["IPAMConfig"][key].as_str();
            (network == name || id.starts_with(network))
                && fixed.and_then(|it| it.parse().ok()) == request.address
        })
    }
}

/// Lists containers. `None` if Docker's API doesn't answer in time.
pub async fn list(api: &Api, path: &str) -> Option<Vec<Summary>> {
    timeout(DEADLINE, api.get(path)).await.ok()?.ok()?
}

/// The candidate that has sent `request` for Docker's network `id`, unless another container could
/// have sent it too.
pub async fn only_candidate(
    api: &Api,
    request: &AddressRequest,
    id: &str,
    vacancies: &Vacancies,
) -> Option<String> {
    let candidates = vacancies.candidates(request);
    if candidates.is_empty() {
        return None;
    }
    let stopped = list(api, STOPPED).await?;
    let found = among(api, &stopped, candidates).await?;
    let found = found.into_iter().exactly_one().ok()?;
    let strangers = stopped.iter().filter(|it| !vacancies.knows(it.name()));
    if strangers.clone().next().is_none() {
        return Some(found);
    }
    let network = network::inspect(api, id).await.ok()??;
    let rivals = strangers.filter(|it| it.could_send(request, [&network.name, &network.id]));
    let rivals = rivals.map(|it| it.name().to_owned()).collect();
    among(api, &stopped, rivals)
        .await?
        .is_empty()
        .then_some(found)
}

/// The names of the stopped containers that Docker is currently starting.
pub async fn all(api: &Api) -> Option<Vec<String>> {
    let stopped = list(api, STOPPED).await?;
    let names = stopped.iter().map(|it| it.name().to_owned());
    among(api, &stopped, names.collect()).await
}

/// Returns the names in `candidates` whose containers Docker is currently starting, or `None` if
/// Docker's API doesn't answer in time.
async fn among(api: &Api, stopped: &[Summary], candidates: Vec<String>) -> Option<Vec<String>> {
    let search = async {
        let stopped: BTreeSet<&str> = stopped.iter().map(Summary::name).collect();
        let mut pending = BTreeSet::new();
        let mut probes = JoinSet::new();
        for (position, name) in candidates.into_iter().enumerate() {
            // For a stopped container, `top` is the cheapest request that takes the lock. A running
            // container is inspected instead.
            let request = match (stopped.contains(name.as_str()), position) {
                (true, _) => "top",
                (false, ..MAX_RUNNING) => "json",
                (false, _) => continue,
            };
            pending.insert(name.clone());
            let api = api.clone();
            probes.spawn(async move {
                // Ignore the result: an error also shows that the container isn't locked.
                let path = format!("/containers/{name}/{request}");
                let _ = api.get::<IgnoredAny>(&path).await;
                name
            });
        }
        remove_answered(&mut probes, &mut pending).await;
        if !pending.is_empty() {
            // On a busy host, all of Docker may be slow. Wait for a request that takes no lock,
            // then give the probes another chance.
            api.get::<IgnoredAny>("/containers/json?limit=1")
                .await
                .ok()?;
            remove_answered(&mut probes, &mut pending).await;
        }
        Some(Vec::from_iter(pending))
    };
    timeout(DEADLINE, search).await.ok()?
}

/// Waits for answers to the probes, and removes each answered container from `pending`. Returns
/// when all probes are answered, or when no answer has arrived for [`SILENCE`].
async fn remove_answered(probes: &mut JoinSet<String>, pending: &mut BTreeSet<String>) {
    while let Ok(Some(Ok(name))) = timeout(SILENCE, probes.join_next()).await {
        pending.remove(&name);
    }
}
