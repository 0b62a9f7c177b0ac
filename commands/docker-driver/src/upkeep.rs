//! Background work that needs Docker's API. It can't be done during Docker's calls to the driver,
//! because the API doesn't respond while Docker starts containers at boot.
//!
//! An event triggers the inspection of one container. A periodic pass recreates the `heddle`
//! network if it's missing, deletes endpoints that Docker has forgotten, and inspects containers
//! whose events we may have missed.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use ipnetwork::IpNetwork;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use super::api::Api;
use super::driver::Driver;
use super::early_names::ContainerFiles;
use super::error::Error;
use super::events::Events;
use super::inspection::Inspection;
use super::settings::{self, DockerSettings};
use super::{gwbridge, network};

/// The time between two passes.
const INTERVAL: Duration = Duration::from_secs(10);
/// The minimum time between two passes, which applies while there is no network.
const PAUSE: Duration = Duration::from_millis(500);
/// How often, and for how long after a Join, dockerd's files are read while its API doesn't respond.
const FILES_INTERVAL: Duration = Duration::from_millis(50);
const FILES_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct Upkeep {
    api: Api,
    driver: Arc<Driver>,
    cluster_cidrs: Vec<IpNetwork>,
    /// Also the lock for the creation of `docker_gwbridge`.
    api_responds: Arc<tokio::sync::Mutex<bool>>,
    wake: Arc<Notify>,
    joins: Arc<Notify>,
    /// The state of each container's inspection, by its id. The next pass reads a container that is
    /// missing here.
    readings: Arc<Mutex<BTreeMap<String, InspectionState>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InspectionState {
    Running,
    /// An event has arrived during the inspection, which must therefore be repeated.
    Outdated,
    Done,
}

/// Logs an error only once if it repeats.
#[derive(Default)]
struct FailureLog {
    last_error: Option<String>,
}

impl Upkeep {
    pub fn new(api: Api, driver: Arc<Driver>, cluster_cidrs: Vec<IpNetwork>) -> Self {
        Self {
            api,
            driver,
            cluster_cidrs,
            api_responds: Arc::default(),
            wake: Arc::default(),
            joins: Arc::default(),
            readings: Arc::default(),
        }
    }

    /// Follows each dockerd from its start until it exits.
    pub async fn run(&self) -> Infallible {
        let mut failures = FailureLog::default();
        loop {
            if let Some(started) = self.api.start_time()
                && !self.api.is_stopping()
            {
                let followed = self.follow_dockerd().await;
                *self.api_responds.lock().await = false;
                failures.record(&followed);
                if followed.is_ok() {
                    self.await_exit(started).await;
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Waits up to [`INTERVAL`] for the dockerd with this start time to exit. It has closed its
    /// event stream, and connecting again would make systemd restart it.
    async fn await_exit(&self, started: SystemTime) {
        let end = Instant::now() + INTERVAL;
        while self.api.start_time() == Some(started) && Instant::now() < end {
            sleep(PAUSE).await;
        }
    }

    /// Returns Docker's API, or `None` while the API doesn't respond, such as when dockerd starts
    /// containers at boot.
    pub async fn responding_api(&self) -> Option<&Api> {
        self.api_responds.lock().await.then_some(&self.api)
    }

    pub fn container_files(&self) -> ContainerFiles {
        ContainerFiles::new(&settings::data_root(&self.api))
    }

    pub fn note_join(&self) {
        self.joins.notify_one();
    }

    /// Names the containers that join while the API doesn't respond.
    pub async fn name_early(&self) -> Infallible {
        loop {
            self.joins.notified().await;
            if self.responding_api().await.is_some() {
                continue;
            }
            let mut files = self.container_files();
            let mut end = Instant::now() + FILES_TIMEOUT;
            while self.responding_api().await.is_none() && Instant::now() < end {
                let changed = files.changed();
                let name =
                    move |driver: &Arc<Driver>| changed.iter().try_for_each(|it| driver.name(it));
                if let Err(error) = self.driver.call(name).await {
                    warn!(%error, "a container has no names until Docker has started all others");
                }
                if timeout(FILES_INTERVAL, self.joins.notified()).await.is_ok() {
                    end = Instant::now() + FILES_TIMEOUT;
                }
            }
        }
    }

    /// Starts the next pass early.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Handles events and runs periodic passes until dockerd closes the event stream.
    async fn follow_dockerd(&self) -> Result<(), Error> {
        let events = Events::subscribe(&self.api).await?;
        let version = self.api.version().await?;
        self.driver.host.set_docker_version(&version);
        *self.driver.settings.lock() = DockerSettings::read(&self.api);
        *self.api_responds.lock().await = true;
        // Events may have been missed before the subscription, so the first pass reads all
        // containers again.
        self.forget_readings(|_| true);
        tokio::select! {
            ended = self.follow_events(events) => ended,
            never = self.repeat_passes() => match never {},
        }
    }

    /// Starts an inspection for each event about a container of the driver.
    async fn follow_events(&self, mut events: Events) -> Result<(), Error> {
        while let Some(event) = events.next().await? {
            if !event.is_relevant() {
                continue;
            }
            let id = event.container();
            let mut readings = self.readings.lock();
            if matches!(
                readings.get(id),
                Some(InspectionState::Running | InspectionState::Outdated)
            ) {
                readings.insert(id.to_owned(), InspectionState::Outdated);
                continue;
            }
            // Don't inspect containers that have exited, because dockerd may be shutting down.
            if event.is_join() || self.driver.has_container(id) {
                readings.insert(id.to_owned(), InspectionState::Running);
                tokio::spawn(self.clone().read_until_current(id.to_owned()));
            }
        }
        Ok(())
    }

    async fn repeat_passes(&self) -> Infallible {
        let mut failures = FailureLog::default();
        loop {
            let passed = self.run_pass().await;
            failures.record(&passed);
            if passed.is_ok() {
                // The timeout is the usual outcome.
                let _ = timeout(INTERVAL, self.wake.notified()).await;
            }
            sleep(PAUSE).await;
        }
    }

    /// Creates the network `heddle` if it is missing. Otherwise deletes the endpoints that Docker
    /// does not list, and reads the containers that have not been read.
    async fn run_pass(&self) -> Result<(), Error> {
        if self.api.is_stopping() {
            return Ok(());
        }
        self.ensure_gwbridge().await;
        let Some(default) = network::inspect_default(&self.api).await? else {
            network::create(&self.api, &self.driver.host.node()?.cidrs).await?;
            info!("created the network \"heddle\" in Docker");
            return Ok(());
        };
        let mut networks = vec![default];
        for id in self.driver.network_ids() {
            networks.extend(network::inspect(&self.api, &id).await?);
        }
        let connected = || networks.iter().flat_map(|network| &network.containers);
        let known = connected()
            .map(|(_, container)| container.endpoint.clone())
            .collect();
        // Defer any error from `collect`, so that the containers still get inspected.
        let collected = self.driver.call(move |driver| driver.collect(&known)).await;

        let containers: BTreeSet<&String> = connected().map(|(id, _)| id).collect();
        self.forget_readings(|id| !containers.contains(id));
        // An id with `ep-` stands for an endpoint that has no container yet.
        for id in containers.iter().filter(|id| !id.starts_with("ep-")) {
            self.read_if_unread(id).await?;
        }
        collected
    }

    /// Reads a container, unless it has been read or is being read.
    async fn read_if_unread(&self, id: &str) -> Result<(), Error> {
        if self.readings.lock().contains_key(id) {
            return Ok(());
        }
        self.readings
            .lock()
            .insert(id.to_owned(), InspectionState::Running);
        // Spawn a task, which completes even if dockerd's exit cancels this pass. Otherwise the
        // state would be stuck at `Running`.
        let reading = tokio::spawn(self.clone().read_until_current(id.to_owned()));
        let failed = Error::io("read a container");
        reading.await.map_err(|error| failed(error.into()))
    }

    /// Creates `docker_gwbridge` if it is missing and the API responds. A failure is only logged:
    /// Docker then creates its own.
    pub async fn ensure_gwbridge(&self) {
        let responds = self.api_responds.lock().await;
        if !*responds {
            return;
        }
        let name = match gwbridge::network::ensure(&self.api, &self.cluster_cidrs).await {
            Ok(name) => name,
            Err(error) => return warn!(%error, "cannot create the network docker_gwbridge"),
        };
        // If the link changed, inspect all containers again to unplug them from the new one.
        let is_new = self.driver.host.set_gwbridge_link(&name);
        if is_new {
            self.forget_readings(|_| true);
        }
    }

    /// Forgets the completed inspections of the containers for which `is_meant` is true, so that
    /// the next pass reads them again.
    fn forget_readings(&self, is_meant: impl Fn(&String) -> bool) {
        self.readings
            .lock()
            .retain(|id, reading| *reading != InspectionState::Done || !is_meant(id));
    }

    /// Inspects a container, and repeats if an event arrived in the meantime. There is at most one
    /// such task per container, so an older inspection can't overtake a newer one.
    async fn read_until_current(self, id: String) {
        loop {
            let described = self.read(&id).await;
            let mut readings = self.readings.lock();
            let former = readings.remove(&id);
            if former == Some(InspectionState::Outdated) {
                // The result, even a failure, is obsolete.
                readings.insert(id.clone(), InspectionState::Running);
                continue;
            }
            match described {
                Ok(()) => {
                    readings.insert(id, InspectionState::Done);
                }
                Err(error) => {
                    warn!(container = id, %error, "cannot set the names and ports of a container")
                }
            }
            return;
        }
    }

    /// Inspects one container, and gives it the names and ports that Docker reports.
    pub async fn read(&self, id: &str) -> Result<(), Error> {
        match Inspection::read(&self.api, id).await? {
            Some(inspection) => {
                self.driver
                    .call(move |driver| driver.describe(&inspection))
                    .await
            }
            None => Ok(()),
        }
    }
}

impl FailureLog {
    fn record(&mut self, result: &Result<(), Error>) {
        let Err(error) = result else {
            self.last_error = None;
            return;
        };
        let text = error.to_string();
        if self.last_error.as_ref() != Some(&text) {
            error!(
                error = text,
                "cannot set up the network \"heddle\" in Docker"
            );
        }
        self.last_error = Some(text);
    }
}
