//! `etcd` membership: the nodes register themselves in etcd and claim their CIDRs there.
//!
//! The result depends on the known keys only. They are listed once and then watched:
//!
//! ```text
//!            list: all keys at revision R        watch from R + 1
//!   ───▶ Unknown ───────────────────────▶ Listed ────────────────▶ Watching ──┐ apply changes, renew leases,
//!           ▲                               ▲                      │   │   ▲  │ write what `registration` returns
//!           │ R was compacted, or etcd was  │ connection lost, or  │   │   └──┘
//!           │ restored from a backup        │ no changes reported  │   │
//!           └───────────────────────────────┼──────────────────────┼───┘
//!                                           └──────────────────────┘
//! ```
//! `docs/etcd.md` describes the guarantees.

mod client;
mod error;
mod flannel;
mod messages;
mod ownership;
mod peers;
mod records;
mod registration;
mod report;
mod tls;
mod watch;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::FutureExt;
use jiff::Timestamp;
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::sync::{mpsc, watch as channel};
use tokio::time::{sleep, timeout};

use self::client::{Client, Update};
use self::error::Error;
use self::ownership::{Ownership, random_id};
use self::peers::Peers;
use self::records::{NodeRecord, Records};
use self::registration::{Obstacle, Own, next_update, own_cidrs};
use self::watch::{Message, Watch};
use super::cache;
use super::reachability::Reachability;
use super::source::{Command, Inputs, Membership, publish_problem, wait_for_endpoint};
use crate::config::Config;
use crate::model::Problem;
use crate::system::clocks::boot_time;

pub use flannel::{Imported, import_flannel};

/// How long the record of a node exists after its last contact to etcd.
const PRESENCE_TTL: Duration = Duration::from_secs(30);
const PRESENCE_INTERVAL: Duration = Duration::from_secs(10);
/// The ownership of the CIDRs is renewed six times during the quarantine, but at least in this interval.
const MAX_OWNERSHIP_INTERVAL: Duration = Duration::from_secs(600);
/// A watch without a message for this time is tested by a write. Only one node of the cluster has to do this, because all others receive a
/// message then. etcd's own progress notifications come every 10 minutes.
const BEAT_INTERVAL: Duration = Duration::from_secs(60);
/// How long a watch may take to report a change.
const MAX_WATCH_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of writes before received changes are processed.
const MAX_UPDATES: usize = 32;
/// Maximum number of received messages before the next write.
const MAX_MESSAGES: usize = 1024;
/// Changes within this time are published together.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);
/// If etcd has not answered after this time, the cached nodes are used.
const CACHE_FALLBACK_DELAY: Duration = Duration::from_secs(3);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) async fn run(inputs: Inputs) -> Result<(), Problem> {
    let Inputs {
        config,
        state,
        mut endpoints,
        reachable,
        commands,
        etcd_requests,
        out,
        ..
    } = inputs;
    let record = NodeRecord {
        endpoints: wait_for_endpoint(&mut endpoints).await,
        session: random_id()?,
        instance: String::new(),
    };
    let ownership = wait_for_ownership(&config, &out).await;
    let (cached, caching) = cache::open(&state, config.state_dir.join("etcd-nodes.json"));
    let mut driver = Driver {
        record: NodeRecord {
            instance: ownership.instance().to_owned(),
            ..record
        },
        ownership,
        client: Client::new(&config, etcd_requests),
        prefix: format!("{}/", config.etcd_prefix),
        records: Records::default(),
        revision: None,
        watch: None,
        watched: String::new(),
        last_message: boot_time(),
        beat_sent: None,
        presence: None,
        owner_lease: None,
        forgotten: BTreeSet::new(),
        obstacle: None,
        failure: None,
        retry_at: Duration::ZERO,
        peers: Peers::new(cached.map(|cached| cached.nodes).unwrap_or_default()),
        reachability: Reachability::default(),
        is_settled: false,
        config,
        out,
    };
    let events = Events {
        endpoints,
        reachable,
        commands,
    };
    tokio::select! {
        () = caching => {}
        () = driver.serve(events) => {}
    }
    Ok(())
}

/// Reads what this node owns. Waits while the file is damaged or inaccessible.
async fn wait_for_ownership(config: &Config, out: &channel::Sender<Membership>) -> Ownership {
    let path = config.state_dir.join("etcd.json");
    let quarantine = Duration::from_secs(config.quarantine_seconds);
    loop {
        match Ownership::load(path.clone(), quarantine).await {
            Ok(ownership) => return ownership,
            Err(problem) => publish_problem(out, problem),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Inputs that change while the source runs.
struct Events {
    endpoints: channel::Receiver<Vec<IpAddr>>,
    reachable: channel::Receiver<BTreeSet<String>>,
    commands: mpsc::Receiver<Command>,
}

/// A lease of this node, and when it was last renewed by the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct HeldLease {
    id: i64,
    renewed: Duration,
}

/// Requests to etcd fail since `since`.
#[derive(Debug)]
struct Failure {
    error: Error,
    since: Timestamp,
    attempts: u32,
}

#[derive(Debug)]
struct Driver {
    config: Config,
    client: Client,
    /// `etcd_prefix` with a slash.
    prefix: String,
    records: Records,
    /// The revision up to which the watch has reported all changes; `None` if the keys must be listed.
    revision: Option<i64>,
    watch: Option<Watch>,
    /// The endpoint of the watch.
    watched: String,
    last_message: Duration,
    /// When this node wrote `beat` to test the watch.
    beat_sent: Option<Duration>,
    record: NodeRecord,
    ownership: Ownership,
    presence: Option<HeldLease>,
    owner_lease: Option<HeldLease>,
    /// Nodes that are still to be removed.
    forgotten: BTreeSet<String>,
    obstacle: Option<Obstacle>,
    failure: Option<Failure>,
    retry_at: Duration,
    peers: Peers,
    reachability: Reachability,
    /// Whether all keys have been listed since the start.
    is_settled: bool,
    out: channel::Sender<Membership>,
}

impl Driver {
    async fn serve(&mut self, mut events: Events) {
        let first = timeout(CACHE_FALLBACK_DELAY, self.advance()).await;
        let first = first.unwrap_or_else(|_| {
            let endpoint = self.client.endpoint().to_owned();
            self.client.next_endpoint();
            Err(Error::unreachable(&endpoint, "no answer"))
        });
        self.finish(first);
        loop {
            self.publish();
            let (published, next_action) = (boot_time(), self.next_action());
            tokio::select! {
                message = next_message(&mut self.watch) => self.receive(message),
                () = sleep(next_action) => {}
                changed = events.endpoints.changed() => {
                    let current = events.endpoints.borrow_and_update().clone();
                    if changed.is_ok() && !current.is_empty() {
                        self.record.endpoints = current;
                    }
                }
                Ok(()) = events.reachable.changed() => {
                    let reachable = events.reachable.borrow_and_update().clone();
                    self.reachability.update(reachable, boot_time());
                }
                Some(Command::Forget(name)) = events.commands.recv() => {
                    self.forgotten.insert(name);
                }
            }
            if let Some(delay) = (published + PUBLISH_INTERVAL).checked_sub(boot_time()) {
                sleep(delay).await;
            }
            for _ in 0..MAX_MESSAGES {
                let Some(message) = next_message(&mut self.watch).now_or_never() else {
                    break;
                };
                self.receive(message);
            }
            if boot_time() >= self.retry_at {
                let result = self.advance().await;
                self.finish(result);
            }
        }
    }

    /// Time until the next lease must be renewed, the watch tested, or a failed request repeated.
    fn next_action(&self) -> Duration {
        let now = boot_time();
        if self.failure.is_some() {
            return self.retry_at.saturating_sub(now);
        }
        let renewal = |lease: Option<HeldLease>, interval| {
            lease.map_or(now, |lease| lease.renewed + interval)
        };
        let beat = match self.beat_sent {
            Some(sent) => sent + MAX_WATCH_DELAY,
            None => self.last_message + BEAT_INTERVAL,
        };
        let next = renewal(self.presence, PRESENCE_INTERVAL)
            .min(renewal(self.owner_lease, self.ownership_interval()))
            .min(beat);
        next.saturating_sub(now)
    }

    fn ownership_interval(&self) -> Duration {
        let sixth = Duration::from_secs(self.config.quarantine_seconds) / 6;
        sixth.min(MAX_OWNERSHIP_INTERVAL)
    }

    fn receive(&mut self, message: Result<Message, Error>) {
        self.last_message = boot_time();
        self.beat_sent = None;
        match message {
            Ok(Message::Changes(changes, revision)) => {
                for change in changes {
                    self.records.apply(change);
                }
                self.revision = self.revision.max(Some(revision));
            }
            Ok(Message::Outdated) => self.list_again("the watched revision is not available"),
            Err(error) => {
                tracing::debug!("the watch has ended: {error}");
                self.watch = None;
                self.client.next_endpoint();
            }
        }
    }

    fn list_again(&mut self, reason: &str) {
        tracing::debug!(reason, "listing all keys again");
        self.revision = None;
        self.watch = None;
    }

    /// Brings the registration of this node up to date.
    async fn advance(&mut self) -> Result<(), Error> {
        self.connect().await?;
        self.test_watch().await?;
        let (presence, ownership) = (PRESENCE_INTERVAL, self.ownership_interval());
        renew(&mut self.client, &mut self.presence, PRESENCE_TTL, presence).await?;
        let quarantine = Duration::from_secs(self.config.quarantine_seconds);
        renew(
            &mut self.client,
            &mut self.owner_lease,
            quarantine,
            ownership,
        )
        .await?;
        self.forget().await?;
        let (Some(presence), Some(ownership)) = (self.presence, self.owner_lease) else {
            return Ok(());
        };
        for _ in 0..MAX_UPDATES {
            let own = Own {
                record: &self.record,
                cidrs: self.ownership.cidrs(),
                presence: presence.id,
                ownership: ownership.id,
            };
            let next = next_update(&self.records, &own, &self.config);
            if let Ok(Some(update)) = next {
                self.write(&update).await?;
                continue;
            }
            self.obstacle = next.err();
            if !matches!(self.obstacle, Some(Obstacle::DuplicateName(_))) {
                let cidrs = own_cidrs(&self.records, &own, &self.config);
                self.ownership.confirm(cidrs, ownership.renewed).await;
            }
            break;
        }
        Ok(())
    }

    /// Lists the keys and watches them, if that is necessary.
    async fn connect(&mut self) -> Result<(), Error> {
        // A request has failed at the endpoint of the watch. A member that is separated from the others may report no changes.
        if self.watched != self.client.endpoint() {
            self.watch = None;
        }
        if self.watch.is_some() {
            return Ok(());
        }
        self.client.reload(&self.config);
        let revision = match self.revision {
            Some(revision) => revision,
            None => {
                let (keys, revision) = self.client.list(&self.prefix).await?;
                self.records = Records::new(&self.prefix, keys);
                self.revision = Some(revision);
                self.is_settled = true;
                revision
            }
        };
        self.watch = Some(self.client.watch(&self.prefix, revision + 1).await?);
        self.client.endpoint().clone_into(&mut self.watched);
        self.last_message = boot_time();
        self.beat_sent = None;
        Ok(())
    }

    /// Detects a watch that reports no changes, for example because its endpoint is separated from the other members.
    async fn test_watch(&mut self) -> Result<(), Error> {
        let now = boot_time();
        match self.beat_sent {
            Some(sent) if now >= sent + MAX_WATCH_DELAY => {
                let endpoint = self.client.endpoint().to_owned();
                self.watch = None;
                self.client.next_endpoint();
                Err(Error::SilentWatch(endpoint))
            }
            None if now >= self.last_message + BEAT_INTERVAL => {
                let key = format!("{}beat", self.prefix);
                let known = self.records.beat.as_ref().map_or(0, |beat| beat.revision);
                self.beat_sent = Some(now);
                let update = Update {
                    expected: vec![(key.clone(), known)],
                    put: vec![(key, Vec::new(), 0)],
                    delete: Vec::new(),
                };
                self.write(&update).await
            }
            _ => Ok(()),
        }
    }

    async fn write(&mut self, update: &Update) -> Result<(), Error> {
        let answer = self.client.update(update).await?;
        if Some(answer.revision) < self.revision {
            self.list_again("etcd was restored from a backup");
            return self.connect().await;
        }
        for key in answer.keys {
            self.records.apply(key);
        }
        Ok(())
    }

    /// Deletes the records and claims of the nodes that the operator has removed.
    async fn forget(&mut self) -> Result<(), Error> {
        while let Some(name) = self.forgotten.first().cloned() {
            for update in registration::forget(&self.records, &name, &self.config.etcd_prefix) {
                self.write(&update).await?;
            }
            self.forgotten.remove(&name);
        }
        Ok(())
    }

    fn finish(&mut self, result: Result<(), Error>) {
        let Err(error) = result else {
            if self.failure.take().is_some() {
                tracing::info!(endpoint = self.client.endpoint(), "etcd answers again");
            }
            return;
        };
        if error.is_missing_lease() {
            (self.presence, self.owner_lease) = (None, None);
        }
        let previous = self.failure.take();
        if previous.as_ref().map(|previous| &previous.error) != Some(&error) {
            tracing::warn!("etcd: {error}");
        }
        let attempts = previous.as_ref().map_or(0, |previous| previous.attempts);
        let delay = (MIN_RETRY_DELAY * 2_u32.pow(attempts.min(6))).min(MAX_RETRY_DELAY);
        let random = SysRng.try_next_u32().unwrap_or_default();
        let jitter = 0.5 + f64::from(random) / f64::from(u32::MAX) / 2.0;
        self.retry_at = boot_time() + delay.mul_f64(jitter);
        self.failure = Some(Failure {
            error,
            since: previous.map_or_else(Timestamp::now, |previous| previous.since),
            attempts: attempts + 1,
        });
    }

    fn publish(&mut self) {
        let membership = self.membership();
        crate::core::publish(&self.out, membership);
    }
}

/// Renews a lease that was last renewed before `interval`. Creates one if there is none or if it has expired.
async fn renew(
    client: &mut Client,
    held: &mut Option<HeldLease>,
    ttl: Duration,
    interval: Duration,
) -> Result<(), Error> {
    let renewed = boot_time();
    if let Some(lease) = held {
        if renewed < lease.renewed + interval {
            return Ok(());
        }
        if client.keep_alive(lease.id).await? {
            lease.renewed = renewed;
            return Ok(());
        }
    }
    let id = client.grant(ttl).await?;
    *held = Some(HeldLease { id, renewed });
    Ok(())
}

/// Never completes without a watch.
async fn next_message(watch: &mut Option<Watch>) -> Result<Message, Error> {
    match watch {
        Some(watch) => watch.next().await,
        None => std::future::pending().await,
    }
}
