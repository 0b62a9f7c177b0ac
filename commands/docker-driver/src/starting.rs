//! Finds out which container Docker is starting, when its request doesn't say.
//!
//! Docker holds a container's lock while it sets up the networks, so an API request about that
//! container hangs, whereas one about any other container is answered at once.

use std::collections::BTreeSet;
use std::time::Duration;

use base::nullable;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::api::Api;

/// The containers that are `created`, `exited` or `restarting`. Listing takes no container's lock.
const STOPPED: &str = "/containers/json?all=1&filters=%7B%22status%22%3A%5B%22created%22%2C%22exited%22%2C%22restarting%22%5D%7D";
/// The pending probes count as hanging if none is answered for this long, both before and after a
/// control request that shows that Docker is responsive.
const SILENCE: Duration = Duration::from_millis(15);
const DEADLINE: Duration = Duration::from_secs(1);
/// This many of the most recent candidates are probed even if they are not stopped, because a
/// running container can be reconnected to a network.
const MAX_RUNNING: usize = 8;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Summary {
    #[serde(default, deserialize_with = "nullable")]
    names: Vec<String>,
}

/// The `candidates` that Docker is starting; empty if its API doesn't answer in time.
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

/// Removes the containers whose probes are answered from `pending`. Returns when none is left, or
/// when no answer has arrived for [`SILENCE`].
async fn remove_answered(probes: &mut JoinSet<String>, pending: &mut BTreeSet<String>) {
    while let Ok(Some(Ok(name))) = timeout(SILENCE, probes.join_next()).await {
        pending.remove(&name);
    }
}
