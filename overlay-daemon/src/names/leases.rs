//! Follows the names and the networks that `host-local` stores beside its leases.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cni::identity;
use ipam::{LeaseDetails, NameStore};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use node_host::leases;
use tokio::io::Interest;
use tokio::net::UnixDatagram;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::members;
use super::outputs::LocalMember;
use super::scope::ScopedName;

/// The files are also read at this interval, for example because of a new mount.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The interval without inotify, whose instances and watches are limited for each user, and after an error.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The listed names of each address, the first name of its container first.
pub(super) type LeaseNames = BTreeMap<IpAddr, Vec<String>>;

#[derive(Debug, Default)]
pub(super) struct Leases {
    pub names: LeaseNames,
    pub members: BTreeMap<IpAddr, Arc<LocalMember>>,
}

impl From<BTreeMap<IpAddr, LeaseDetails>> for Leases {
    fn from(stored: BTreeMap<IpAddr, LeaseDetails>) -> Self {
        let (mut leases, mut members) = (Self::default(), members::of_leases(&stored));
        for (
            address,
            LeaseDetails {
                names,
                networks,
                owner,
                ..
            },
        ) in stored
        {
            let scoped = names.iter().flat_map(|name| {
                networks
                    .names()
                    .map(|network| ScopedName { name, network }.to_string())
            });
            leases.names.insert(address, scoped.collect());
            if let Some(member) = members.remove(&address) {
                let port = identity::host_link_name(&owner.0);
                leases
                    .members
                    .insert(address, LocalMember { member, port }.into());
            }
        }
        leases
    }
}

#[derive(Debug)]
pub(super) struct LeaseWatch {
    store: NameStore,
    /// A plugin of an earlier version removes a lease, but not its names.
    leases: PathBuf,
    /// With a duplicate of its descriptor, only for its readiness: `AsyncFd` has no safe constructor.
    inotify: Option<(Inotify, UnixDatagram)>,
    is_reliable: bool,
}

impl LeaseWatch {
    pub fn new(network: &str) -> Self {
        let leases = leases::directory(network);
        Self {
            store: NameStore::new(&leases),
            leases,
            inotify: open().ok(),
            is_reliable: false,
        }
    }

    pub fn directory(&self) -> &Path {
        self.store.directory()
    }

    /// Reads all names on the caller's thread. [`Self::changed`] does not cover the time before the first [`Self::read`].
    pub fn read_blocking(&self) -> io::Result<Leases> {
        self.store.read_all().map(Leases::from)
    }

    pub async fn read(&mut self) -> io::Result<Leases> {
        let is_watched = self.inotify.as_ref().is_some_and(|(inotify, _)| {
            while inotify.read_events().is_ok() {}
            watch(inotify, self.store.directory()) && watch(inotify, &self.leases)
        });
        let store = self.store.clone();
        let names = spawn_blocking(move || store.read_all().map(Leases::from)).await?;
        self.is_reliable = is_watched && names.is_ok();
        names
    }

    /// Returns when the names may differ from those of the last [`Self::read`].
    pub async fn changed(&self) {
        let Some((inotify, descriptor)) = self.inotify.as_ref().filter(|_| self.is_reliable) else {
            return sleep(POLL_INTERVAL).await;
        };
        let read = || Ok(inotify.read_events()?);
        let _ = timeout(
            RESYNC_INTERVAL,
            descriptor.async_io(Interest::READABLE, read),
        )
        .await;
    }
}

fn open() -> io::Result<(Inotify, UnixDatagram)> {
    let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
    let descriptor = UnixDatagram::from_std(inotify.as_fd().try_clone_to_owned()?.into())?;
    Ok((inotify, descriptor))
}

/// Watches a directory. The daemon cannot create a missing one, so it then watches the parent. Returns whether that has worked.
fn watch(inotify: &Inotify, directory: &Path) -> bool {
    let flags = AddWatchFlags::IN_CREATE
        | AddWatchFlags::IN_DELETE
        | AddWatchFlags::IN_MOVE
        | AddWatchFlags::IN_MOVE_SELF;
    let add = || inotify.add_watch(directory, flags);
    match add() {
        Err(nix::Error::ENOENT) => {
            // The directory may have appeared before the watch of its parent.
            directory
                .parent()
                .is_some_and(|parent| watch(inotify, parent))
                && matches!(add(), Ok(_) | Err(nix::Error::ENOENT))
        }
        added => added.is_ok(),
    }
}
