//! Detects Docker containers that don't use the driver's networks.

use std::time::Duration;

use serde_json::Value;
use tokio::time::timeout;

use super::api::Api;

/// The answer only improves an error message, so don't wait long for a busy dockerd.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks Docker which networks the running container `name` is in. Returns `None` if there is no
/// such container, or if the query fails. Call this after failing to find the name among Heddle's
/// containers.
pub async fn networks_of_container(name: &str) -> Option<Vec<String>> {
    let api = Api::local();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if !name.bytes().all(is_allowed) || !api.is_running() {
        return None;
    }
    let path = format!("/containers/{name}/json");
    let Ok(Ok(Some(container))) = timeout(TIMEOUT, api.get::<Value>(&path)).await else {
        return None;
    };
    // Docker also finds a container by a prefix of its id, such as "db".
    let is_meant = container["Name"] == format!("/{name}") && container["State"]["Running"] == true;
    let networks = container["NetworkSettings"]["Networks"].as_object();
    is_meant.then(|| {
        networks
            .into_iter()
            .flat_map(|it| it.keys().cloned())
            .collect()
    })
}
