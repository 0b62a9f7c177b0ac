//! The work that needs Docker's API, which must not be used within a call: it does not respond while Docker starts containers at boot.
//!
//! An event makes the driver read one container. A pass keeps the network `heddle` in existence, deletes the endpoints that Docker has
//! forgotten, and reads the containers whose events may have been missed.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::sync::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::api::Api;
use super::driver::Driver;
use super::error::Error;
use super::events::Events;
use super::gwbridge::GWBRIDGE;
use super::inspection::Inspection;
use super::network;

/// The time between two passes.
const INTERVAL: Duration = Duration::from_secs(10);
/// The minimum time between two passes, which applies while there is no network.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub struct Upkeep {
    api: Api,
    driver: Arc<Driver>,
    wake: Arc<Notify>,
    /// By the id of the container. The next pass reads one that is missing here.
    readings: Arc<Mutex<BTreeMap<String, Reading>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reading {
    Running,
    /// An event has arrived while it was running.
    Outdated,
    Done,
}

/// Logs an error once, however often it occurs in a row.
#[derive(Default)]
struct FailureLog(String);

impl Upkeep {
    pub fn new(api: Api, driver: Arc<Driver>) -> Self {
        Self {
            api,
            driver,
            wake: Arc::default(),
            readings: Arc::default(),
        }
    }

    pub async fn run(&self) -> Infallible {
        let mut failures = FailureLog::default();
        loop {
            if let Some(started) = self.api.start_time() {
                let followed = self.follow_dockerd().await;
                failures.record(&followed);
                // This dockerd is exiting. A connection would make systemd start the next one.
                let end = Instant::now() + INTERVAL;
                let is_exiting = || self.api.start_time() == Some(started) && Instant::now() < end;
                while followed.is_ok() && is_exiting() {
                    sleep(PAUSE).await;
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Starts the next pass early.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Returns when dockerd ends its events.
    async fn follow_dockerd(&self) -> Result<(), Error> {
        let events = Events::subscribe(&self.api).await?;
        let version = self.api.version().await?;
        self.driver.host.set_docker_version(&version);
        self.forget_readings(|_| true);
        tokio::select! {
            ended = self.follow_events(events) => ended,
            never = self.repeat_passes() => match never {},
        }
    }

    async fn follow_events(&self, mut events: Events) -> Result<(), Error> {
        while let Some(event) = events.next().await? {
            let id = event.container();
            let mut readings = self.readings.lock();
            if matches!(readings.get(id), Some(Reading::Running | Reading::Outdated)) {
                readings.insert(id.to_owned(), Reading::Outdated);
                continue;
            }
            // A container that has ended is not read, because dockerd may be exiting.
            if event.is_join() || self.driver.has_container(id) {
                readings.insert(id.to_owned(), Reading::Running);
                tokio::spawn(self.clone().read_until_current(id.to_owned()));
            }
        }
        Ok(())
    }

    async fn repeat_passes(&self) -> Infallible {
        let mut failures = FailureLog::default();
        loop {
            let passed = self.pass().await;
            failures.record(&passed);
            if passed.is_ok() {
                // The timeout is the usual outcome.
                let _ = timeout(INTERVAL, self.wake.notified()).await;
            }
            sleep(PAUSE).await;
        }
    }

    async fn pass(&self) -> Result<(), Error> {
        let Some(default) = network::inspect_default(&self.api).await? else {
            network::create(&self.api, &self.driver.host.node()?.cidrs).await?;
            info!("Docker's network created");
            return Ok(());
        };
        self.find_gwbridge().await?;
        let mut networks = vec![default];
        for id in self.driver.network_ids() {
            networks.extend(network::inspect(&self.api, &id).await?);
        }
        let members = || networks.iter().flat_map(|network| &network.containers);
        let known = members().map(|(_, it)| it.endpoint.clone()).collect();
        let collected = self.driver.call(move |it| it.collect(&known)).await;

        let containers: BTreeSet<&String> = members().map(|(id, _)| id).collect();
        self.forget_readings(|id| !containers.contains(id));
        for id in containers.iter().filter(|id| !id.starts_with("ep-")) {
            let is_unread = !self.readings.lock().contains_key(*id);
            if is_unread {
                self.readings.lock().insert((*id).clone(), Reading::Running);
                // A task, so that the end of this dockerd does not leave it running for ever.
                let reading = tokio::spawn(self.clone().read_until_current((*id).clone()));
                let failed = Error::io("read a container");
                reading.await.map_err(|error| failed(error.into()))?;
            }
        }
        collected
    }

    async fn find_gwbridge(&self) -> Result<(), Error> {
        let network = network::inspect(&self.api, GWBRIDGE).await?;
        let name = network.map_or(GWBRIDGE.to_owned(), |network| network.link_name());
        let is_new = self.driver.host.set_gwbridge_link(&name);
        if is_new {
            self.forget_readings(|_| true);
        }
        Ok(())
    }

    fn forget_readings(&self, is_meant: impl Fn(&String) -> bool) {
        self.readings
            .lock()
            .retain(|id, reading| *reading != Reading::Done || !is_meant(id));
    }

    /// One task for each container, so that an older inspection cannot overtake a newer one.
    async fn read_until_current(self, id: String) {
        loop {
            let described = self.read(&id).await;
            let mut readings = self.readings.lock();
            let former = readings.remove(&id);
            match described {
                _ if former == Some(Reading::Outdated) => {
                    readings.insert(id.clone(), Reading::Running);
                }
                Ok(()) => {
                    readings.insert(id, Reading::Done);
                    return;
                }
                Err(error) => {
                    warn!(container = id, %error, "cannot set the names and ports of a container");
                    return;
                }
            }
        }
    }

    /// Makes one container what Docker says about it.
    pub async fn read(&self, id: &str) -> Result<(), Error> {
        match Inspection::read(&self.api, id).await? {
            Some(inspection) => self.driver.call(move |it| it.describe(&inspection)).await,
            None => Ok(()),
        }
    }
}

impl FailureLog {
    fn record(&mut self, result: &Result<(), Error>) {
        let text = result.as_ref().err().map(Error::to_string);
        let text = text.unwrap_or_default();
        if !text.is_empty() && text != self.0 {
            warn!(error = text, "cannot maintain Docker's network");
        }
        self.0 = text;
    }
}
