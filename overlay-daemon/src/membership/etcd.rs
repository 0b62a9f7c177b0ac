//! `etcd` membership: the nodes register themselves in etcd and claim their CIDRs there.
//!
//! Membership is derived only from the keys, which are listed once and then watched:
//!
//! ```text
//!          list at revision R, watch from R + 1
//!   ───▶ Unknown ─────────────────────────────▶ Watching ──┐ apply changes, renew leases,
//!           ▲                                      │    ▲  │ write what `registration` returns
//!           └──────────────────────────────────────┘    └──┘
//!          the watch ends or is silent, or a write shows a restore
//! ```
//! A watch is never resumed: after a restore from backup, the same revision can refer to a
//! different state, and nothing in etcd's responses reveals that. `docs/develop/internals.md`
//! describes the guarantees.
//!
//! An *instance* is one installation of a node, identified by a random number in its state file. A
//! *claim* is the key that assigns a node CIDR to an instance. Each node holds two leases. The
//! *presence* lease keeps its record `nodes/NAME` alive. The *ownership* lease keeps
//! `owners/INSTANCE` alive and lasts for the *quarantine*; once that key is gone, other nodes may
//! take over the claims. The `beat` key is empty and is written only to test the watch.
//!
//! An instance's claims are *abandoned* once its ownership expires. A *reservation* is a claim with
//! no instance, held for the node that has a given address.

mod client;
mod error;
mod failure;
mod flannel;
mod http;
mod messages;
mod ownership;
mod peers;
mod records;
mod refusal;
mod registration;
mod report;
mod session;
mod stranded;
mod tls;
mod watch;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use node_api::Problem;
use node_api::config::Config;
use node_api::host::identity::{StoredIdentity, is_copied};
use node_host::host_addresses;
use tokio::sync::{mpsc, watch as channel};
use tokio::time::{sleep, timeout};

use self::client::{Client, Update};
use self::error::Error;
use self::failure::FailureStreak;
use self::ownership::{Ownership, StateOrigin, random_id};
use self::peers::Peers;
use self::records::{EtcdRecords, NodeRecord};
use self::refusal::EtcdRefusal;
use self::registration::{
    OwnRegistration, OwnValues, RegistrationObstacle, next_update, own_cidrs,
};
use self::stranded::Stranded;
use self::watch::{Changes, Watch};
use super::cache;
use super::reachability::AnsweringPeers;
use super::source::{Command, Membership, SourceInputs, publish_problem, wait_for_endpoint};
use crate::system::clocks::boot_time;
pub use flannel::{Imported, import_flannel};

/// How long a node's record outlives its last contact with etcd.
const PRESENCE_TTL: Duration = Duration::from_secs(30);
const PRESENCE_INTERVAL: Duration = Duration::from_secs(10);
/// Upper bound on the ownership renewal interval, which is otherwise a sixth of the quarantine.
const MAX_OWNERSHIP_INTERVAL: Duration = Duration::from_secs(600);
/// After this much silence, test the watch by writing a key. Only one node needs to do so, since
/// the write reaches every node's watch. etcd's own progress notifications come only every 10
/// minutes.
const BEAT_INTERVAL: Duration = Duration::from_secs(60);
/// How long a watch may take to report a change.
const MAX_WATCH_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of consecutive writes before we process received changes.
const MAX_UPDATES: usize = 32;
/// Maximum number of watch messages to process before the next write.
const MAX_MESSAGES: usize = 1024;
/// Changes within this time are published together.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);
/// If etcd has not answered after this time, the cached nodes are used.
const CACHE_FALLBACK_DELAY: Duration = Duration::from_secs(3);
/// A watch that ends sooner than this counts as a failure and increases the backoff.
const MIN_WATCH_DURATION: Duration = Duration::from_secs(10);

/// Checks that the configured certificates and private key can be loaded.
///
/// # Errors
/// If the daemon could not use them.
pub fn check_tls(config: &Config) -> Result<(), Problem> {
    tls::client_config(config).map(drop)
}

/// Runs the source: waits for an underlay address and the ownership file, then follows etcd
/// forever.
pub(super) async fn run(inputs: SourceInputs) -> Result<(), Problem> {
    let SourceInputs {
        config,
        state,
        key,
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
        // The instance is filled in below, when the ownership has been read.
        instance: String::new(),
        key,
    };
    let ownership = wait_for_ownership(&config, &out).await;
    let identity = StoredIdentity::load(&config.state_dir);
    let may_be_clone = identity.is_some_and(|identity| identity.is_elsewhere(&record.endpoints));
    let (cached, caching) = cache::open(
        &state,
        node_api::state_files::ETCD_NODES.path(&config.state_dir),
    );
    let mut driver = EtcdDriver {
        record: NodeRecord {
            instance: ownership.instance().to_owned(),
            ..record
        },
        ownership,
        client: Client::new(&config, etcd_requests),
        prefix: format!("{}/", config.etcd_prefix),
        records: EtcdRecords::default(),
        revision: 0,
        watch: None,
        watch_start: Duration::ZERO,
        watch_failure: None,
        stranded: Stranded::default(),
        last_message: boot_time(),
        beat_sent: None,
        presence: None,
        owner_lease: None,
        forgotten: BTreeSet::new(),
        obstacle: None,
        failure: None,
        retry_at: Duration::ZERO,
        peers: Peers::new(cached.map(|cached| cached.nodes).unwrap_or_default()),
        reachability: AnsweringPeers::default(),
        is_settled: false,
        may_be_clone,
        config,
        out,
    };
    let events = EtcdEvents {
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

/// Loads the ownership file, retrying while it is damaged or inaccessible.
async fn wait_for_ownership(config: &Config, out: &channel::Sender<Membership>) -> Ownership {
    let path = node_api::state_files::ETCD.path(&config.state_dir);
    let quarantine = Duration::from_secs(config.quarantine_seconds);
    let origin = if is_copied(&config.state_dir, &config.node_name, host_addresses) {
        StateOrigin::OtherHost
    } else {
        StateOrigin::ThisHost
    };
    loop {
        match Ownership::load(path.clone(), quarantine, origin).await {
            Ok(ownership) => return ownership,
            Err(problem) => publish_problem(out, problem),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Inputs that change while the source runs.
struct EtcdEvents {
    endpoints: channel::Receiver<Vec<IpAddr>>,
    reachable: channel::Receiver<BTreeSet<String>>,
    commands: mpsc::Receiver<Command>,
}

/// One of this node's leases, with its last renewal time on the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct HeldLease {
    id: i64,
    renewed: Duration,
}

/// The state of the source. Timestamps are `Duration`s since boot.
#[derive(Debug)]
struct EtcdDriver {
    config: Config,
    client: Client,
    /// `etcd_prefix` with a trailing slash.
    prefix: String,
    records: EtcdRecords,
    /// The revision up to which the watch has reported all changes.
    revision: i64,
    watch: Option<Watch>,
    watch_start: Duration,
    /// Consecutive failures of the watch.
    watch_failure: Option<FailureStreak>,
    /// When the watch last received a message.
    last_message: Duration,
    /// When this node wrote `beat` to test the watch.
    beat_sent: Option<Duration>,
    record: NodeRecord,
    ownership: Ownership,
    stranded: Stranded,
    /// The lease of `nodes/NAME`.
    presence: Option<HeldLease>,
    /// The lease of `owners/INSTANCE`.
    owner_lease: Option<HeldLease>,
    /// Nodes that `heddle forget` asked to remove, and that are not deleted yet.
    forgotten: BTreeSet<String>,
    obstacle: Option<RegistrationObstacle>,
    /// Consecutive request failures.
    failure: Option<FailureStreak>,
    retry_at: Duration,
    peers: Peers,
    reachability: AnsweringPeers,
    /// Whether all keys have been listed since the start.
    is_settled: bool,
    /// Set if the stored state comes from a host with different addresses, until this node
    /// registers.
    may_be_clone: bool,
    out: channel::Sender<Membership>,
}

impl EtcdDriver {
    /// The main loop. Each round publishes the membership, waits for a message, an input or a
    /// timer, and makes the requests that are due.
    async fn serve(&mut self, mut events: EtcdEvents) {
        // The first attempt is cut short, so that the cached nodes are published soon if etcd does
        // not answer.
        let first = timeout(CACHE_FALLBACK_DELAY, self.advance()).await;
        let first = first.unwrap_or_else(|_elapsed| {
            let endpoint = self.client.session.endpoint().to_owned();
            self.client.session.next_endpoint();
            Err(Error::unreachable(&endpoint, "no answer"))
        });
        self.record_result(first);
        loop {
            self.publish();
            let published = boot_time();
            let next_action = self.next_action();
            tokio::select! {
                message = next_message(&mut self.watch) => self.receive(message),
                () = sleep(next_action) => {}
                changed = events.endpoints.changed() => {
                    let current = events.endpoints.borrow_and_update().clone();
                    // Don't publish a brief loss of the address. The channel closes only when the
                    // daemon exits.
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
            // Changes that arrive during this pause are published together.
            if let Some(delay) = (published + PUBLISH_INTERVAL).checked_sub(boot_time()) {
                sleep(delay).await;
            }
            self.receive_backlog().await;
            if boot_time() >= self.retry_at {
                let result = self.advance().await;
                self.record_result(result);
            }
        }
    }

    /// Time until the next lease renewal, watch test or retry.
    fn next_action(&self) -> Duration {
        let now = boot_time();
        if self.failure.is_some() || self.watch.is_none() {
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

    /// Applies the watch messages that have already arrived, without waiting for more.
    async fn receive_backlog(&mut self) {
        for _ in 0..MAX_MESSAGES {
            let Some(watch) = &mut self.watch else { return };
            let Some(message) = watch.next_if_received().await else {
                return;
            };
            self.receive(message);
        }
    }

    /// Applies a watch message. An error closes the watch and delays the next one.
    fn receive(&mut self, message: Result<Changes, Error>) {
        self.last_message = boot_time();
        self.beat_sent = None;
        match message {
            Ok(changes) => {
                for key in changes.keys {
                    self.records.apply(key);
                }
                self.revision = self.revision.max(changes.revision);
            }
            Err(error) => {
                tracing::debug!("{error}");
                self.leave_watch();
                let failure = FailureStreak::after(self.watch_failure.take(), error);
                self.retry_at = boot_time() + failure.delay();
                self.watch_failure = Some(failure);
            }
        }
    }

    /// Closes the watch, so that the next one uses another endpoint.
    fn leave_watch(&mut self) {
        let Some(watch) = self.watch.take() else {
            return;
        };
        let session = &mut self.client.session;
        if watch.endpoint() == session.endpoint() {
            session.next_endpoint();
        }
    }

    /// Makes the requests that are due: for the watch, the leases, forgotten nodes and the
    /// registration of this node.
    async fn advance(&mut self) -> Result<(), Error> {
        if self.failure.is_some() || self.watch.is_none() {
            // The failure may be fixed by certificates that were renewed in the meantime.
            self.client.session.reload(&self.config);
        }
        self.connect().await?;
        let endpoint = self.client.session.endpoint().to_owned();
        let (presence, ownership) = self.renew_leases().await?;
        self.forget().await?;
        self.register(presence, ownership).await?;
        self.stranded
            .update(self.ownership.cidrs(), &self.config)
            .await;
        // Do this last: a full etcd rejects the test write but still renews leases.
        self.test_watch(&endpoint).await
    }

    /// Lists the keys and starts a watch if there is none. Resets the watch's failure streak once a
    /// watch has lasted long enough.
    async fn connect(&mut self) -> Result<(), Error> {
        if self.watch.is_some() {
            if boot_time() >= self.watch_start + MIN_WATCH_DURATION {
                self.watch_failure = None;
            }
            return Ok(());
        }
        let (keys, revision) = self.client.list(&self.prefix).await?;
        self.records = EtcdRecords::new(&self.prefix, keys);
        self.revision = revision;
        self.is_settled = true;
        let from = revision.saturating_add(1);
        self.watch = Some(self.client.watch(&self.prefix, from).await?);
        self.watch_start = boot_time();
        self.last_message = self.watch_start;
        self.beat_sent = None;
        Ok(())
    }

    /// Returns the leases of `nodes/NAME` and `owners/INSTANCE`.
    async fn renew_leases(&mut self) -> Result<(HeldLease, HeldLease), Error> {
        let quarantine = Duration::from_secs(self.config.quarantine_seconds);
        let interval = self.ownership_interval();
        let client = &mut self.client;
        let presence = renew(client, &mut self.presence, PRESENCE_TTL, PRESENCE_INTERVAL).await?;
        let ownership = renew(client, &mut self.owner_lease, quarantine, interval).await?;
        Ok((presence, ownership))
    }

    /// Writes this node's record and claims, one update at a time. Once nothing is left to write,
    /// records any obstacle and saves the CIDRs that etcd confirmed.
    async fn register(&mut self, presence: HeldLease, ownership: HeldLease) -> Result<(), Error> {
        for _ in 0..MAX_UPDATES {
            let values =
                OwnValues::encode(&self.config.node_name, &self.record).map_err(Error::encoding)?;
            let own = OwnRegistration {
                record: &self.record,
                values,
                cidrs: self.ownership.cidrs(),
                last_name: self.ownership.last_name(),
                presence: presence.id,
                ownership: ownership.id,
            };
            let next = next_update(&self.records, &own, &self.config);
            if let Ok(Some(update)) = next {
                self.write(&update).await?;
                continue;
            }
            self.obstacle = next.err();
            // While another running node has our name, we may be its clone, so the claims prove
            // nothing.
            if !matches!(self.obstacle, Some(RegistrationObstacle::DuplicateName(_))) {
                let cidrs = own_cidrs(&self.records, &own, &self.config);
                self.may_be_clone = false;
                self.ownership
                    .confirm(cidrs, &self.config.node_name, ownership.renewed)
                    .await;
            }
            break;
        }
        Ok(())
    }

    /// Detects a stalled watch, such as one whose etcd member hangs. Runs the test after a period
    /// of silence, and after requests failed over from `previous_endpoint`.
    async fn test_watch(&mut self, previous_endpoint: &str) -> Result<(), Error> {
        let now = boot_time();
        let has_failed_over = previous_endpoint != self.client.session.endpoint();
        match self.beat_sent {
            Some(sent) if now >= sent + MAX_WATCH_DELAY => {
                let endpoint = self.watch.as_ref().map_or("", Watch::endpoint).to_owned();
                self.leave_watch();
                Err(Error::SilentWatch(endpoint))
            }
            None if has_failed_over || now >= self.last_message + BEAT_INTERVAL => {
                let key = format!("{}beat", self.prefix);
                let known = registration::revision(self.records.beat.as_ref());
                let update = Update::put_if_unchanged(key, known, Vec::new());
                self.write(&update).await?;
                self.beat_sent = Some(boot_time());
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Sends an update and applies the keys in the response: the written keys on success, or their
    /// current values if a comparison failed. If the revision went backwards, etcd was restored
    /// from a backup, so this closes the watch.
    async fn write(&mut self, update: &Update) -> Result<(), Error> {
        let answer = self.client.update(update).await?;
        if answer.revision < self.revision {
            let endpoint = self.client.session.endpoint();
            self.watch = None;
            return Err(Error::watch_ended(
                endpoint,
                "etcd was restored from a backup",
            ));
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

    /// Records the result of [`Self::advance`]. A failure delays the next attempt, and is logged
    /// unless it is the same as the previous one.
    fn record_result(&mut self, result: Result<(), Error>) {
        let Err(error) = result else {
            let previous = self.failure.take();
            if previous.is_some() {
                tracing::info!(
                    endpoint = self.client.session.endpoint(),
                    "etcd answers again"
                );
            }
            return;
        };
        // The error doesn't say which lease is missing, so replace both. A restore may be the
        // cause, so list the keys again too.
        if error.refusal() == Some(EtcdRefusal::MissingLease) {
            self.presence = None;
            self.owner_lease = None;
            self.watch = None;
        }
        if self.failure.as_ref().map(|previous| &previous.error) != Some(&error) {
            tracing::warn!("etcd: {error}");
        }
        let failure = FailureStreak::after(self.failure.take(), error);
        self.retry_at = boot_time() + failure.delay();
        self.failure = Some(failure);
    }

    fn publish(&mut self) {
        let membership = self.refresh_membership();
        crate::core::publish(&self.out, membership);
    }
}

/// Renews the lease if `interval` has passed since its last renewal. Creates a new one if there is
/// none or it has expired.
async fn renew(
    client: &mut Client,
    held: &mut Option<HeldLease>,
    ttl: Duration,
    interval: Duration,
) -> Result<HeldLease, Error> {
    let renewed = boot_time();
    if let Some(lease) = held {
        if renewed < lease.renewed + interval {
            return Ok(*lease);
        }
        let is_alive = client.keep_alive(lease.id).await?;
        if is_alive {
            lease.renewed = renewed;
            return Ok(*lease);
        }
    }
    let id = client.grant(ttl).await?;
    Ok(*held.insert(HeldLease { id, renewed }))
}

/// Waits for the next watch message, or forever if there is no watch.
async fn next_message(watch: &mut Option<Watch>) -> Result<Changes, Error> {
    match watch {
        Some(watch) => watch.next().await,
        None => std::future::pending().await,
    }
}
