//! An index of the leases by owner: one `readlink(2)` returns all addresses of an attachment.
//!
//! The index lives in a directory of its own under `dataDir`, with one symlink per owner. The link
//! target holds the owner's addresses and the id of the boot in which they were leased.
//!
//! The index is only a cache, and it has to notice changes made by the reference plugin, which
//! doesn't update it. So each of our changes ends with [`Index::mark_valid`], which gives the lease
//! directory and the index directory the same mtime, with nanoseconds derived from the boot id. The
//! index is rebuilt from the leases if the mtimes differ (another program added or removed a lease,
//! or we were interrupted), or if the nanoseconds don't match the current boot (a power failure may
//! have lost changes).
//!
//! The lease lock must be held while changing the index.
//!
//! Lease files keep the reference plugin's format, because nodes migrate in both directions while
//! pods are running. Nothing calls `fsync`: after a power failure the pods are gone anyway, and
//! empty leases are reclaimed.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use cni::identity;
use nix::fcntl::OFlag;

use super::conf::index_directory;
use super::lease::{self, Lease, Owner, remove_if_exists};

/// Length of a symlink's name, which is a digest of its owner.
const LINK_NAME_DIGITS: usize = 32;

/// The index of one network.
#[derive(Debug)]
pub struct Index {
    path: PathBuf,
    directory: File,
    boot_id: String,
    /// The nanosecond part of a valid index's mtime. Equal mtimes alone would prove nothing, since
    /// two directories modified within the same kernel clock tick also have them.
    valid_nanos: u32,
}

/// The leases of one owner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexEntry {
    /// The boot in which the addresses were leased, or first indexed.
    pub boot_id: String,
    pub addresses: Vec<IpAddr>,
}

impl Index {
    /// Opens the index at `path`, creating the directory if necessary.
    pub fn open(path: PathBuf) -> io::Result<Self> {
        let boot_id = read_boot_id()?;
        let open = || {
            let only_directory = OFlag::O_DIRECTORY.bits();
            File::options()
                .read(true)
                .custom_flags(only_directory)
                .open(&path)
        };
        let directory = match open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(&path)?;
                open()?
            }
            opened => opened?,
        };
        let valid_nanos = nanos_of_boot(&boot_id);
        Ok(Self {
            path,
            directory,
            boot_id,
            valid_nanos,
        })
    }

    /// Whether the index matches the leases: they have not changed since [`Index::mark_valid`] in
    /// the current boot.
    pub fn is_valid(&self, leases: &File) -> io::Result<bool> {
        let index = self.directory.metadata()?;
        Ok(index.mtime_nsec() == i64::from(self.valid_nanos)
            && index.modified()? == leases.metadata()?.modified()?)
    }

    /// Records that the index matches the leases. On a file system without nanosecond timestamps
    /// this has no effect, and every call rebuilds the index.
    pub fn mark_valid(&self, leases: &File) -> io::Result<()> {
        let modified = leases.metadata()?.modified()?;
        // A time before 1970 becomes 0. That's fine, as long as both directories get the same time.
        let modified = modified.duration_since(UNIX_EPOCH).unwrap_or_default();
        let time = UNIX_EPOCH + Duration::new(modified.as_secs(), self.valid_nanos);
        leases.set_modified(time)?;
        self.directory.set_modified(time)
    }

    /// Returns `owner`'s entry, or `None` if it has no leases.
    pub fn get(&self, owner: &Owner) -> io::Result<Option<IndexEntry>> {
        IndexEntry::read(&self.link(owner))
    }

    /// Replaces `owner`'s addresses and stamps the entry with the current boot id.
    pub fn set(&self, owner: &Owner, mut addresses: Vec<IpAddr>) -> io::Result<()> {
        addresses.sort();
        self.write(
            owner,
            &IndexEntry {
                boot_id: self.boot_id.clone(),
                addresses,
            },
        )
    }

    pub fn remove(&self, owner: &Owner) -> io::Result<()> {
        remove_if_exists(&self.link(owner))
    }

    /// Whether `owner`'s addresses were leased before the current boot, which means that its pod is
    /// gone. Returns `false` if the owner is not in the index.
    pub fn is_from_earlier_boot(&self, owner: &Owner) -> io::Result<bool> {
        Ok(self
            .get(owner)?
            .is_some_and(|entry| entry.boot_id != self.boot_id))
    }

    /// Updates the index to match `leases`. Existing entries keep their boot id. New owners, and
    /// owners with a new address, get the current boot id, because their pods may be running.
    pub fn rebuild(&self, leases: &[Lease]) -> io::Result<()> {
        let mut addresses_by_owner: HashMap<&Owner, Vec<IpAddr>> = HashMap::new();
        for lease in leases {
            if let Some(owner) = &lease.owner {
                addresses_by_owner
                    .entry(owner)
                    .or_default()
                    .push(lease.address);
            }
        }
        let mut obsolete: Vec<PathBuf> = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            obsolete.push(entry?.path());
        }
        for (owner, mut addresses) in addresses_by_owner {
            addresses.sort();
            obsolete.retain(|path| *path != self.link(owner));
            let existing = self.get(owner)?;
            let boot_id = existing
                .as_ref()
                .filter(|entry| addresses.iter().all(|ip| entry.addresses.contains(ip)))
                .map_or(&self.boot_id, |entry| &entry.boot_id)
                .clone();
            let entry = IndexEntry { boot_id, addresses };
            if existing.as_ref() != Some(&entry) {
                self.write(owner, &entry)?;
            }
        }
        obsolete.iter().try_for_each(|path| remove_if_exists(path))
    }

    fn link(&self, owner: &Owner) -> PathBuf {
        link_in(&self.path, owner)
    }

    /// Creates or replaces `owner`'s symlink.
    fn write(&self, owner: &Owner, entry: &IndexEntry) -> io::Result<()> {
        let link = self.link(owner);
        match symlink(entry.to_string(), &link) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                remove_if_exists(&link)?;
                symlink(entry.to_string(), link)
            }
            outcome => outcome,
        }
    }
}

/// Reads the leases whose pods may still exist from the directory `leases`. Leases that date from
/// an earlier boot or were emptied by a power failure count as free. Takes no lock and writes
/// nothing.
///
/// # Errors
/// If the directory, a lease or the index cannot be read.
pub fn read_current_leases(leases: &Path) -> io::Result<Vec<Lease>> {
    let boot_id = read_boot_id()?;
    let index = index_directory(leases);
    let mut current = Vec::new();
    for lease in lease::read_all(leases)? {
        let Some(owner) = &lease.owner else { continue };
        let entry = IndexEntry::read(&link_in(&index, owner))?;
        // A lease without an entry is newer than the index (the reference plugin may have written
        // it), so its pod may exist.
        if entry.is_none_or(|entry| entry.boot_id == boot_id) {
            current.push(lease);
        }
    }
    Ok(current)
}

/// The path of an owner's symlink in the `index` directory.
fn link_in(index: &Path, Owner(attachment): &Owner) -> PathBuf {
    let key = format!("{}\n{}", attachment.container_id, attachment.ifname);
    index.join(identity::digest(&key, LINK_NAME_DIGITS))
}

/// The kernel's boot id, which is the same in all namespaces and independent of the clock.
pub fn read_boot_id() -> io::Result<String> {
    procfs::sys::kernel::random::boot_id().map_err(io::Error::other)
}

/// Derives a nanosecond value from a boot id. It always ends in 9, which coarse clocks never
/// produce.
fn nanos_of_boot(boot_id: &str) -> u32 {
    // Seven hex digits always parse, and always amount to less than a second's worth of
    // nanoseconds.
    let digest = u32::from_str_radix(&identity::digest(boot_id, 7), 16).unwrap_or_default();
    digest / 10 * 10 + 9
}

impl IndexEntry {
    /// Returns `None` if the symlink doesn't exist. A target in an unknown format also counts as
    /// missing, since no Heddle release writes one.
    fn read(link: &Path) -> io::Result<Option<Self>> {
        match fs::read_link(link) {
            Ok(target) => Ok(Self::parse(&target)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Parses a symlink target: `BOOT_ID ADDRESS,ADDRESS`.
    pub(super) fn parse(target: &Path) -> Option<Self> {
        let (boot_id, addresses) = target.to_str()?.split_once(' ')?;
        let addresses = addresses
            .split(',')
            .map(str::parse)
            .collect::<Result<_, _>>()
            .ok()?;
        Some(Self {
            boot_id: boot_id.to_owned(),
            addresses,
        })
    }
}

impl std::fmt::Display for IndexEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let addresses: Vec<String> = self.addresses.iter().map(IpAddr::to_string).collect();
        write!(f, "{} {}", self.boot_id, addresses.join(","))
    }
}
