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
/// A request hangs if none is answered for this long, both before and after a control request.
const SILENCE: Duration = Duration::from_millis(15);
const DEADLINE: Duration = Duration::from_secs(1);
/// This many of the most recent candidates are probed even if they are not stopped, because a
/// running container can be connected again.
const MAX_RUNNING: usize = 8;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Summary {
    #[serde(default, deserialize_with = "nullable")]
    names: Vec<String>,
}

/// Those of the `candidates` that Docker is starting; none if its API doesn't tell in time.
pub async fn among(api: &Api, candidates: Vec<String>) -> Vec<String> {
    let search = async {
        let stopped: Vec<Summary> = api.get(STOPPED).await.ok()??;
        let names = stopped.iter().flat_map(|container| &container.names);
        let stopped: BTreeSet<&str> = names.map(|it| it.trim_start_matches('/')).collect();
        let mut pending = BTreeSet::new();
        let mut probes = JoinSet::new();
        for (position, name) in candidates.into_iter().enumerate() {
            // `top` is the cheapest request that takes the lock, unless the container is running.
            let request = match (stopped.contains(name.as_str()), position) {
                (true, _) => "top",
                (false, ..MAX_RUNNING) => "json",
                (false, _) => continue,
            };
            pending.insert(name.clone());
            let api = api.clone();
            probes.spawn(async move {
                // An error is an answer too.
                let path = format!("/containers/{name}/{request}");
                let _ = api.get::<IgnoredAny>(&path).await;
                name
            });
        }
        remove_answered(&mut probes, &mut pending).await;
        if !pending.is_empty() {
            // On a busy host, the silence may have been Docker's as a whole.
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

/// Returns when all probes have been answered, or after [`SILENCE`].
async fn remove_answered(probes: &mut JoinSet<String>, pending: &mut BTreeSet<String>) {
    while let Ok(Some(Ok(name))) = timeout(SILENCE, probes.join_next()).await {
        pending.remove(&name);
    }
}
