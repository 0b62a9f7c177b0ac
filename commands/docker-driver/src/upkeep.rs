//! The work that needs Docker's API, which must not be used within a call: it does not respond while Docker starts containers at boot.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::api;
use super::driver::Driver;
use super::endpoint::Endpoint;
use super::error::Error;
use super::network::{self, Network};

/// The time between two passes. `docker rename` takes effect within it.
const INTERVAL: Duration = Duration::from_secs(10);
/// The minimum time between two passes, which applies while there is no network.
const PAUSE: Duration = Duration::from_millis(500);
/// Docker's API shows the container of an endpoint shortly after Join. After the timeout, a pass sets its names.
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Upkeep {
    driver: Arc<Driver>,
    wake: Arc<Notify>,
}

impl Upkeep {
    pub fn new(driver: Arc<Driver>) -> Self {
        let wake = Arc::default();
        Self { driver, wake }
    }

    /// Keeps the network in existence, deletes stale endpoints, and sets missing and changed names.
    pub async fn run(&self) -> Infallible {
        let mut reported = String::new();
        loop {
            if api::is_running() {
                match self.pass().await {
                    Ok(()) => {
                        reported.clear();
                        let _ = timeout(INTERVAL, self.wake.notified()).await;
                    }
                    Err(error) if error.to_string() != reported => {
                        reported = error.to_string();
                        warn!(%error, "cannot maintain Docker's network");
                    }
                    Err(_) => {}
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Starts the next pass early.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Sets the names of a new endpoint as soon as Docker knows its container.
    pub async fn follow_join(self, endpoint: Endpoint) {
        let start = Instant::now();
        while start.elapsed() < JOIN_TIMEOUT {
            sleep(JOIN_POLL_INTERVAL).await;
            let Ok(Some(network)) = network::of(&endpoint).await else {
                break;
            };
            if self.name(&endpoint, &network).await {
                return;
            }
        }
        self.wake();
    }

    async fn pass(&self) -> Result<(), Error> {
        let Some(network) = network::inspect().await? else {
            network::create(&self.driver.conflist()?).await?;
            info!("Docker's network created");
            return Ok(());
        };
        let mut networks = BTreeMap::from([(None, network)]);
        for id in self.driver.call(Driver::network_ids).await? {
            networks.extend(
                network::inspect_id(&id)
                    .await?
                    .map(|network| (Some(id), network)),
            );
        }
        let members = networks
            .values()
            .flat_map(|network| network.containers.values());
        let known = members.map(|member| member.endpoint.clone()).collect();
        for endpoint in self.driver.call(move |it| it.collect(&known)).await? {
            if let Some(network) = networks.get(&endpoint.details.network_id) {
                self.name(&endpoint, network).await;
            }
        }
        Ok(())
    }

    /// Returns false if Docker does not list the endpoint's container.
    async fn name(&self, endpoint: &Endpoint, network: &Network) -> bool {
        let mut members = network.containers.iter();
        let found =
            members.find(|(id, it)| endpoint.has_id(&it.endpoint) && !id.starts_with("ep-"));
        let Some((container, member)) = found else {
            return false;
        };
        if endpoint.name() == Some(&member.name) {
            return true;
        }
        let set_names = async {
            let names = network::names_of(container, network).await?;
            let (id, names) = (
                member.endpoint.clone(),
                names.ok_or(Error::UnknownEndpoint)?,
            );
            self.driver.call(move |it| it.set_names(&id, &names)).await
        };
        match set_names.await {
            Ok(()) => debug!(name = member.name, "names set"),
            // The container has ended.
            Err(Error::UnknownEndpoint) => {}
            Err(error) => warn!(name = member.name, %error, "cannot set the names of a container"),
        }
        true
    }
}
