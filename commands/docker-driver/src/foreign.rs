//! Containers that Docker runs on other networks than the driver's.

use std::time::Duration;

use serde_json::Value;
use tokio::time::timeout;

use super::api::Api;

/// The answer only improves an error message, so a busy dockerd is not awaited.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Whether Docker has a running container with this name, which the caller has not found among
/// Heddle's. False if that cannot be known.
pub async fn is_foreign_container(name: &str) -> bool {
    let api = Api::local();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if !name.bytes().all(is_allowed) || !api.is_running() {
        return false;
    }
    let path = format!("/containers/{name}/json");
    let Ok(Ok(Some(container))) = timeout(TIMEOUT, api.get::<Value>(&path)).await else {
        return false;
    };
    // Docker also finds a container by a prefix of its id, such as "db".
    container["Name"] == format!("/{name}") && container["State"]["Running"] == true
}
