//! Follows the names and the networks that `host-local` stores beside its leases.
//!
//! inotify reports which files changed in the two directories, and only those are reread. All files
//! are reread periodically, after lost events, and whenever inotify is unavailable. Starting a
//! container triggers several reads, so a read reports when nothing changed and the caller can skip
//! its work.

mod directories;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cni::identity;
use inotify::EventOwned;
use ipam::{LeaseDetails, Lookups, NameStore};
use itertools::Itertools;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::debug;

use self::directories::{DirectoryEvents, Watch};
use super::outputs::LocalResident;
use super::residents;
use super::scope::ScopedName;

/// How often to reread all files, to catch changes that inotify misses, such as a new mount.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The polling interval after an error or without inotify, whose instances and watches are limited
/// per user.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The listed names for each address, starting with the container's primary name.
pub(super) type LeaseNames = BTreeMap<IpAddr, Vec<String>>;

/// Maps each leased address to the id of its container.
pub(super) type LeaseOwners = BTreeMap<IpAddr, String>;

/// The content of the files, by address.
type StoredDetails = BTreeMap<IpAddr, LeaseDetails>;

/// A set of container ids, as in [`LeaseDetails::container`].
type Containers = BTreeSet<String>;

/// The names and the networks of this node's containers.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    pub names: LeaseNames,
    pub residents: Arc<BTreeMap<IpAddr, Arc<LocalResident>>>,
    pub owners: LeaseOwners,
    /// The DNS settings of each container that doesn't use the defaults, by address.
    pub lookups: BTreeMap<IpAddr, Lookups>,
    /// How many of a container's names were ignored because they are invalid or exceed the limit.
    /// Each affected container is listed once, under one of its addresses.
    pub ignored_names: BTreeMap<IpAddr, usize>,
}

impl From<&StoredDetails> for Leases {
    fn from(stored: &StoredDetails) -> Self {
        let names = stored
            .iter()
            .map(|(address, details)| (*address, listed_names(details)));
        let mut residents = residents::of_leases(stored);
        let mut local_residents = BTreeMap::new();
        let mut owners = LeaseOwners::new();
        let mut lookups = BTreeMap::new();
        for (address, details) in stored {
            owners.insert(*address, details.owner.0.container_id.clone());
            if details.lookups != Lookups::default() {
                lookups.insert(*address, details.lookups.clone());
            }
            if let Some(resident) = residents.remove(address) {
                let port = identity::host_link_name(&details.owner.0);
                let container = details.container.clone();
                local_residents.insert(
                    *address,
                    Arc::new(LocalResident {
                        resident,
                        port,
                        container,
                    }),
                );
            }
        }
        Self {
            names: names.collect(),
            residents: Arc::new(local_residents),
            owners,
            lookups,
            ignored_names: stored
                .iter()
                .filter(|(_, it)| it.ignored_names > 0)
                .unique_by(|(_, it)| &it.owner.0.container_id)
                .map(|(address, it)| (*address, it.ignored_names))
                .collect(),
        }
    }
}

impl Leases {
    /// The addresses of Docker's containers whose names the driver has yet to learn.
    pub fn unnamed(&self) -> BTreeSet<IpAddr> {
        let is_unnamed = |(address, owner): &(&IpAddr, &String)| {
            owner.starts_with(identity::DOCKER_ID_PREFIX)
                && self.names.get(address).is_none_or(Vec::is_empty)
        };
        self.owners
            .iter()
            .filter(is_unnamed)
            .map(|(address, _)| *address)
            .collect()
    }

    /// Updates `self` from `stored`, recomputing only the entries of the `changed` containers. The
    /// other residents keep their `Arc`, so that comparing them later is cheap too.
    fn update(&mut self, stored: &StoredDetails, changed: &Containers) {
        let is_changed = |details: &LeaseDetails| changed.contains(&details.container);
        let is_kept = |address: &IpAddr| stored.get(address).is_some_and(|it| !is_changed(it));
        let of_changed = stored.iter().filter(|(_, details)| is_changed(details));
        let new = Self::from(&of_changed.map(|(ip, it)| (*ip, it.clone())).collect());
        replace_some(&mut self.names, is_kept, new.names);
        replace_some(&mut self.owners, is_kept, new.owners);
        replace_some(&mut self.lookups, is_kept, new.lookups);
        replace_some(&mut self.ignored_names, is_kept, new.ignored_names);
        let residents = Arc::unwrap_or_clone(new.residents);
        replace_some(Arc::make_mut(&mut self.residents), is_kept, residents);
    }
}

fn replace_some<T>(
    entries: &mut BTreeMap<IpAddr, T>,
    is_kept: impl Fn(&IpAddr) -> bool,
    new: BTreeMap<IpAddr, T>,
) {
    entries.retain(|address, _| is_kept(address));
    entries.extend(new);
}

/// Each name of a lease in each of its networks, as `heddle names` lists them.
fn listed_names(details: &LeaseDetails) -> Vec<String> {
    let mut listed = Vec::new();
    for name in &details.names {
        for network in details.networks.names() {
            listed.push(ScopedName { name, network }.to_string());
        }
    }
    listed
}

/// Reads the leases, and waits for their changes.
#[derive(Debug)]
pub(super) struct LeaseWatch {
    store: NameStore,
    /// The lease directory. We watch it too, because the reference plugin or an operator may remove
    /// a lease without removing the file with its names.
    leases: PathBuf,
    inotify: Option<DirectoryEvents>,
    /// The result of the last [`Self::read_if_changed`]; `None` before the first call, and after a
    /// failure.
    known: Option<(StoredDetails, Leases)>,
    /// `None` if changes may have been missed, so that all files have to be read.
    tracking: Option<Tracking>,
}

/// What has happened to the files since the last read.
#[derive(Debug)]
struct Tracking {
    /// The addresses whose files have had an event since the last read.
    changed: BTreeSet<IpAddr>,
    /// The watches on the names directory and the lease directory.
    watches: [Watch; 2],
    /// When all files have to be read again.
    expiry: Instant,
}

/// Which files have to be read.
enum Files {
    All,
    Of(BTreeSet<IpAddr>),
}

impl LeaseWatch {
    /// `leases` is the directory in which `host-local` keeps the leases of the CNI network.
    pub fn new(leases: PathBuf) -> Self {
        let inotify = DirectoryEvents::new()
            .inspect_err(|error| debug!(%error, "cannot use inotify, so the leases are polled"));
        Self {
            store: NameStore::new(&leases),
            leases,
            inotify: inotify.ok(),
            known: None,
            tracking: None,
        }
    }

    /// The directory of the files with the names and the networks.
    pub fn names_directory(&self) -> &Path {
        self.store.directory()
    }

    /// Reads all files on the caller's thread. This doesn't start change tracking:
    /// [`Self::changed`] only covers the time after the first [`Self::read_if_changed`].
    pub fn read_blocking(&self) -> io::Result<Leases> {
        let details = self.store.read_all()?;
        Ok(Leases::from(&details))
    }

    /// Returns the leases, or `None` if they equal those of the previous call. The first call, and
    /// the first one after a failure, always return them.
    pub async fn read_if_changed(&mut self) -> io::Result<Option<Leases>> {
        let watches = self.renew_watches();
        let is_valid = |tracking: &Tracking| {
            Some(&tracking.watches) == watches.as_ref() && Instant::now() < tracking.expiry
        };
        // Take the tracking state, so that the next call rereads everything if this read fails.
        // Discard it if a watch changed, because events may have been missed.
        let tracking = self.tracking.take().filter(is_valid);
        let expiry = match &tracking {
            Some(tracking) => tracking.expiry,
            None => Instant::now() + RESYNC_INTERVAL,
        };
        let leases = match tracking {
            Some(tracking) if tracking.changed.is_empty() => None,
            Some(tracking) => self.read_files(Files::Of(tracking.changed)).await?,
            None => self.read_files(Files::All).await?,
        };
        self.tracking = watches.map(|watches| Tracking {
            changed: BTreeSet::new(),
            watches,
            expiry,
        });
        Ok(leases)
    }

    /// Reads the files on another thread. Returns the leases, or `None` if nothing changed.
    async fn read_files(&mut self, files: Files) -> io::Result<Option<Leases>> {
        let store = self.store.clone();
        let is_first_read = self.known.is_none();
        let (mut details, mut leases) = self.known.take().unwrap_or_default();
        let read = move || -> io::Result<_> {
            let changed = update_details(&mut details, &store, files)?;
            let result = (!changed.is_empty() || is_first_read).then(|| {
                leases.update(&details, &changed);
                leases.clone()
            });
            Ok(((details, leases), result))
        };
        let (known, result) = spawn_blocking(read).await??;
        self.known = Some(known);
        Ok(result)
    }

    /// Waits until the files may have changed since the last [`Self::read_if_changed`].
    pub async fn changed(&mut self) {
        let Some(inotify) = &mut self.inotify else {
            return sleep(POLL_INTERVAL).await;
        };
        let Some(tracking) = &self.tracking else {
            return sleep(POLL_INTERVAL).await;
        };
        // While an ancestor is watched, any event may be the creation of the missing directory.
        let awaits_directory = tracking.watches.iter().any(|watch| watch.is_of_ancestor);
        let expiry = tracking.expiry;
        while let Ok(Some(event)) = timeout_at(expiry, inotify.next()).await {
            // Ignore events for the plugin's lock, index and temporary files.
            if awaits_directory || concerns_leases(&event) {
                return note_events(&mut self.tracking, &[event]);
            }
        }
        // The interval has ended, or the events cannot be read. The next read covers all files, and
        // needs no events.
        self.tracking = None;
    }

    /// Takes the pending events, and watches both directories. `None` if that is not possible.
    fn renew_watches(&mut self) -> Option<[Watch; 2]> {
        let inotify = self.inotify.as_mut()?;
        note_events(&mut self.tracking, &inotify.take_pending());
        let watch_or_log = |directory: &Path| {
            inotify
                .watch(directory)
                .inspect_err(
                    |error| debug!(%error, ?directory, "cannot watch, so the leases are polled"),
                )
                .ok()
        };
        let names = watch_or_log(self.store.directory())?;
        let leases = watch_or_log(&self.leases)?;
        Some([names, leases])
    }
}

/// Reads `files` into `details`. Returns the containers whose leases have changed.
fn update_details(
    details: &mut StoredDetails,
    store: &NameStore,
    files: Files,
) -> io::Result<Containers> {
    if let Files::Of(addresses) = files {
        match read_some(store, addresses) {
            Ok(updates) => return Ok(apply_updates(details, updates)),
            // Only `read_all` can distinguish a damaged file from a failure in this process.
            Err(error) => debug!(%error, "cannot read a changed lease, so all are read"),
        }
    }
    let mut updates: BTreeMap<_, _> = details.keys().map(|address| (*address, None)).collect();
    for (address, found) in store.read_all()? {
        updates.insert(address, Some(found));
    }
    Ok(apply_updates(details, updates))
}

/// The details of these addresses; `None` for an address without a valid file.
fn read_some(
    store: &NameStore,
    addresses: BTreeSet<IpAddr>,
) -> io::Result<BTreeMap<IpAddr, Option<LeaseDetails>>> {
    let mut updates = BTreeMap::new();
    for address in addresses {
        updates.insert(address, store.details(address)?);
    }
    Ok(updates)
}

/// Replaces the details of each address in `updates`, or removes them if the update is `None`.
/// Returns the affected containers: both the old and the new owner of each address that changed.
fn apply_updates(
    details: &mut StoredDetails,
    updates: BTreeMap<IpAddr, Option<LeaseDetails>>,
) -> Containers {
    let mut changed = Containers::new();
    for (address, new) in updates {
        let old = details.remove(&address);
        if old != new {
            changed.extend(old.iter().chain(&new).map(|it| it.container.clone()));
        }
        if let Some(new) = new {
            details.insert(address, new);
        }
    }
    changed
}

/// Records which files `events` affect.
fn note_events(tracking: &mut Option<Tracking>, events: &[EventOwned]) {
    if events.iter().any(invalidates_all) {
        *tracking = None;
    }
    if let Some(tracking) = tracking {
        let addresses = events.iter().filter_map(address_of);
        tracking.changed.extend(addresses);
    }
}

fn concerns_leases(event: &EventOwned) -> bool {
    invalidates_all(event) || address_of(event).is_some()
}

/// Whether all files must be reread. An event without a name means that events were lost or that
/// the directory itself is gone.
fn invalidates_all(event: &EventOwned) -> bool {
    event.name.is_none()
}

/// In both directories, the file of a lease is named after its address.
fn address_of(event: &EventOwned) -> Option<IpAddr> {
    event.name.as_ref()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ipam::read_lease;
    use tempfile::TempDir;

    use super::*;

    fn add(watch: &LeaseWatch, address: IpAddr, name: &str) {
        fs::create_dir_all(&watch.leases).unwrap();
        let file = watch.leases.join(address.to_string());
        fs::write(file, format!("{name}\r\neth0")).unwrap();
        let lease = read_lease(&watch.leases, address).unwrap().unwrap();
        watch.store.set(&lease, &[name.to_owned()]).unwrap();
    }

    async fn names(watch: &mut LeaseWatch) -> Vec<String> {
        let leases = watch.read_if_changed().await.unwrap().unwrap();
        leases.names.into_values().flatten().collect()
    }

    #[tokio::test]
    async fn an_update_equals_a_new_reading_and_keeps_other_residents() {
        let root = TempDir::new().unwrap();
        let watch = LeaseWatch::new(root.path().join("heddle"));
        let ip = |last| IpAddr::from([10, 32, 0, last]);
        add(&watch, ip(2), "web");
        let example = watch.store.details(ip(2)).unwrap().unwrap();
        let lease = |container: &str, networks: &str| LeaseDetails {
            container: container.into(),
            networks: networks.parse().unwrap(),
            ..example.clone()
        };
        let (mut stored, mut leases) = (StoredDetails::new(), Leases::default());
        let mut bystander = None;
        for (last, new) in [
            (9, Some(lease("other", "shop"))),
            (2, Some(lease("a", "heddle"))),
            // The container's first address becomes a resident, and then stops being one.
            (3, Some(lease("a", "back:internal"))),
            (3, Some(lease("b", "pg:5432"))),
            (2, None),
        ] {
            let changed = apply_updates(&mut stored, [(ip(last), new)].into());
            leases.update(&stored, &changed);
            assert_eq!(
                format!("{leases:?}"),
                format!("{:?}", Leases::from(&stored))
            );
            let resident = &leases.residents[&ip(9)];
            assert!(Arc::ptr_eq(
                resident,
                bystander.get_or_insert_with(|| resident.clone())
            ));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_changed_files_are_read_until_the_interval_ends() {
        let root = TempDir::new().unwrap();
        let mut watch = LeaseWatch::new(root.path().join("heddle"));
        let [web, db] = [2, 3].map(|last| IpAddr::from([10, 32, 0, last]));
        assert!(names(&mut watch).await.is_empty());
        add(&watch, web, "web");
        assert_eq!(names(&mut watch).await, ["web"]);

        // A write through another directory causes no event.
        let hidden = root.path().join("link");
        fs::hard_link(watch.names_directory().join(web.to_string()), &hidden).unwrap();
        fs::write(hidden, "damaged").unwrap();
        add(&watch, db, "db");
        assert_eq!(names(&mut watch).await, ["web", "db"]);
        fs::remove_file(watch.leases.join(db.to_string())).unwrap();
        assert_eq!(names(&mut watch).await, ["web"]);

        sleep(RESYNC_INTERVAL).await;
        assert!(names(&mut watch).await.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_finds_the_former_content_returns_nothing() {
        let root = TempDir::new().unwrap();
        let mut watch = LeaseWatch::new(root.path().join("heddle"));
        let web = IpAddr::from([10, 32, 0, 2]);
        add(&watch, web, "web");
        assert_eq!(names(&mut watch).await, ["web"]);

        let without_events = watch.read_if_changed().await.unwrap();
        assert!(without_events.is_none());

        add(&watch, web, "web");
        let after_equal_write = watch.read_if_changed().await.unwrap();
        assert!(after_equal_write.is_none());

        sleep(RESYNC_INTERVAL).await;
        let after_interval = watch.read_if_changed().await.unwrap();
        assert!(after_interval.is_none());

        add(&watch, web, "db");
        assert_eq!(names(&mut watch).await, ["db"]);
    }

    #[tokio::test(start_paused = true)]
    async fn all_files_are_read_after_an_overflow_of_the_queue() {
        let root = TempDir::new().unwrap();
        let mut watch = LeaseWatch::new(root.path().join("heddle"));
        add(&watch, [10, 32, 0, 2].into(), "web");
        assert_eq!(names(&mut watch).await, ["web"]);

        let capacity = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
        for number in 0..capacity.trim().parse::<u32>().unwrap() {
            // The kernel would merge equal events that follow each other.
            fs::write(watch.leases.join(format!("other{}", number % 2)), "").unwrap();
        }
        add(&watch, [10, 32, 0, 3].into(), "db");
        assert_eq!(names(&mut watch).await, ["web", "db"]);
    }

    #[tokio::test]
    async fn a_read_includes_changes_queued_after_the_wakeup() {
        let root = TempDir::new().unwrap();
        let mut watch = LeaseWatch::new(root.path().join("heddle"));
        add(&watch, [10, 32, 0, 2].into(), "a");
        assert_eq!(names(&mut watch).await, ["a"]);

        add(&watch, [10, 32, 0, 3].into(), "b");
        add(&watch, [10, 32, 0, 4].into(), "c");
        watch.changed().await;
        add(&watch, [10, 32, 0, 5].into(), "d");
        assert_eq!(names(&mut watch).await, ["a", "b", "c", "d"]);
    }
}
