//! Refuses the first start of a second, empty copy of a Compose service with data.
//!
//! Without `--no-deps`, Compose starts a service's dependencies on this host, although they run on
//! another. Docker's resolver prefers the local copy, which would then get the writes. Refusing a
//! container that is wanted is worse than a warning in the status, so every doubt lets it start.

use std::fs;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use base::nullable;
use cni::networks::{DEFAULT, Networks};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::api::Api;
use super::error::Error;
use super::inspection::SERVICE_LABEL;
use super::starting::{self, Summary};

/// The API path that lists Compose's containers that have never run.
const CREATED: &str = "/containers/json?all=1&filters=%7B%22status%22%3A%5B%22created%22%5D%2C%22label%22%3A%5B%22com.docker.compose.project%22%5D%7D";
const PROJECT_LABEL: &str = "com.docker.compose.project";
/// A comma-separated list. Each item is a service, followed by colons and conditions.
const DEPENDENCIES_LABEL: &str = "com.docker.compose.depends_on";
/// Compose sets this label on its named volumes.
const VOLUME_LABEL: &str = "com.docker.compose.volume";
/// Docker creates a volume and fills it from the image within these seconds of creating its container.
const SAME_COMMAND: RangeInclusive<i64> = -10..=2;
/// Another driver's volume can take long to answer.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(1);

/// A container that has never run, has a new volume, and is awaited by another such container.
#[derive(Debug)]
pub struct Dependency {
    pub container: String,
    service: String,
    /// The project's containers that have never run.
    project: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Volume {
    created_at: Timestamp,
    driver: String,
    mountpoint: PathBuf,
    #[serde(default, deserialize_with = "nullable")]
    labels: Map<String, Value>,
    /// A volume with options, such as one on NFS, may be shared between hosts.
    #[serde(default, deserialize_with = "nullable")]
    options: Map<String, Value>,
}

pub async fn new_dependencies(api: &Api) -> Vec<Dependency> {
    let created = starting::list(api, CREATED).await.unwrap_or_default();
    let mut dependencies = Vec::new();
    for container in &created {
        let Some(service) = container.labels.get(SERVICE_LABEL) else {
            continue;
        };
        let project = container.labels.get(PROJECT_LABEL);
        let project = created
            .iter()
            .filter(|it| it.labels.get(PROJECT_LABEL) == project);
        if project.clone().any(|it| depends_on(it, service))
            && has_only_new_volumes(api, container).await
        {
            dependencies.push(Dependency {
                container: container.name().to_owned(),
                service: service.clone(),
                project: project.map(|it| it.name().to_owned()).collect(),
            });
        }
    }
    dependencies
}

fn depends_on(container: &Summary, service: &str) -> bool {
    let list = container.labels.get(DEPENDENCIES_LABEL);
    let mut items = list.into_iter().flat_map(|list| list.split(','));
    items.any(|item| item.split(':').next() == Some(service))
}

/// Whether the container writes to named volumes, all of which are local and new.
async fn has_only_new_volumes(api: &Api, container: &Summary) -> bool {
    let mut has_one = false;
    let writable = container.mounts.iter().filter(|it| it["RW"] == true);
    for name in writable.filter_map(|mount| mount["Name"].as_str()) {
        let path = format!("/volumes/{name}");
        let Ok(Ok(Some(volume))) = timeout(VOLUME_TIMEOUT, api.get::<Volume>(&path)).await else {
            return false;
        };
        let changed = fs::metadata(&volume.mountpoint).map(|it| it.ctime());
        let times = [Some(volume.created_at.as_second()), changed.ok()];
        let is_recent = times
            .iter()
            .all(|time| time.is_some_and(|it| SAME_COMMAND.contains(&(it - container.created))));
        let is_empty = || fs::read_dir(&volume.mountpoint).is_ok_and(|mut it| it.next().is_none());
        if volume.driver != "local" || !volume.options.is_empty() || !(is_recent || is_empty()) {
            return false;
        }
        has_one |= volume.labels.contains_key(VOLUME_LABEL);
    }
    has_one
}

impl Dependency {
    /// The container's name as `heddle names` lists it.
    pub fn listed_name(&self, networks: &Networks) -> String {
        let others = networks.names().filter(|it| *it != DEFAULT);
        let labels = [self.container.as_str()].into_iter().chain(others);
        Vec::from_iter(labels).join(".").to_ascii_lowercase()
    }

    /// Fails if an address request is this container's. Docker 29 names the `sender`. Before, the
    /// request of another new container of the project may be refused in its place.
    pub async fn refuse(
        &self,
        api: &Api,
        sender: Option<&String>,
        node: String,
    ) -> Result<(), Error> {
        let starting = match sender {
            Some(name) => vec![name.clone()],
            None => starting::all(api).await.unwrap_or_default(),
        };
        if starting.contains(&self.container) && starting.iter().all(|it| self.project.contains(it))
        {
            return Err(Error::SecondCopy {
                service: self.service.clone(),
                container: self.container.clone(),
                node,
            });
        }
        Ok(())
    }
}
