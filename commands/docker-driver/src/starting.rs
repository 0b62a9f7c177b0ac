//! Finds out which container Docker is starting, for address requests that don't name the
//! container.
//!
//! Docker holds a container's lock while it sets up the container's networks. An API request about
//! that container therefore hangs, whereas a request about any other container is answered at once.
//! We send such a request, called a *probe*, for each candidate, and see which probes hang.

use std::collections::BTreeSet;
use std::time::Duration;

use base::nullable;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::api::Api;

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

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Summary {
    #[serde(default, deserialize_with = "nullable")]
    names: Vec<String>,
}

/// Returns the names in `candidates` whose containers Docker is currently starting. The result is
/// empty if Docker's API doesn't answer in time.
pub async fn among(api: &Api, candidates: Vec<String>) -> Vec<String> {
    let search = async {
        let stopped: Vec<Summary> = api.get(STOPPED).await.ok()??;
        let names = stopped.iter().flat_map(|container| &container.names);
        let stopped: BTreeSet<&str> = names.map(|it| it.trim_start_matches('/')).collect();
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
    timeout(DEADLINE, search)
        .await
        .ok()
        .flatten()
        .unwrap_or_default()
}

/// Waits for answers to the probes, and removes each answered container from `pending`. Returns
/// when all probes are answered, or when no answer has arrived for [`SILENCE`].
async fn remove_answered(probes: &mut JoinSet<String>, pending: &mut BTreeSet<String>) {
    while let Ok(Some(Ok(name))) = timeout(SILENCE, probes.join_next()).await {
        pending.remove(&name);
    }
}
