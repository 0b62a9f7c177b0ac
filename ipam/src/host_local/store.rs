//! The leases of one network, protected by a lock.
//!
//! Any change to the lease directory invalidates the index until `mark_valid` is called. Opening
//! the store rebuilds an invalid index.
//!
//! ADD calls `prepare_lease`, then `lease` or `lease_as_last` for each address, and finally
//! `commit`, or `revert` after a failure.

use std::collections::HashSet;
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use cni::{Attachment, Code, Error, Result, files, in_place};

use super::conf::DataDir;
use super::index::Index;
use super::lease::{self, Lease, Owner, PendingLease};
use super::lock;
use super::memory::{Memory, MemoryFile};
use super::names::{LeaseDetails, NameStore};
use super::range::RangeSet;

/// Mode of the lease directory, as in the reference plugin.
const DIRECTORY_MODE: u32 = 0o755;

/// The open lease directory. The directory is locked until the value is dropped. All methods fail
/// with code 5 if a file cannot be read or written.
#[derive(Debug)]
pub struct Store {
    path: PathBuf,
    directory: File,
    /// `None` if the index cannot be used, for example because only the lease directory is
    /// writable. Each lookup then reads all leases, as the reference plugin does.
    index: Option<Index>,
    /// `None` without `storeNames`.
    names: Option<NameStore>,
    memory: Option<MemoryFile>,
    _lock: File,
}

impl Store {
    /// Opens the store, creating its directories if necessary. Fails with code 11 if waiting for
    /// the lock times out.
    pub fn create(data_dir: &DataDir) -> Result<Self> {
        data_dir.reject_foreign_links()?;
        let path = data_dir.leases();
        if !path.is_dir() {
            DirBuilder::new()
                .recursive(true)
                .mode(DIRECTORY_MODE)
                .create(&path)
                .map_err(io_error(format!(
                    "create the lease directory {}",
                    path.display()
                )))?;
        }
        Self::lock(data_dir)
    }

    /// Opens the store, or returns `None` if it doesn't exist. Fails with code 11 if waiting for
    /// the lock times out.
    pub fn open(data_dir: &DataDir) -> Result<Option<Self>> {
        // A path that cannot be examined counts as missing: ADD could not have stored a lease
        // there.
        if !data_dir.leases().is_dir() {
            return Ok(None);
        }
        data_dir.reject_foreign_links()?;
        Self::lock(data_dir).map(Some)
    }

    /// Locks the existing directory, and rebuilds the index if it is outdated.
    fn lock(data_dir: &DataDir) -> Result<Self> {
        let path = data_dir.leases();
        let lock = lock::acquire(&path)?;
        let directory = File::open(&path)
            .map_err(io_error(format!("read the leases in {}", path.display())))?;
        let open_index = || -> io::Result<Index> {
            let index = Index::open(data_dir.index())?;
            if !index.is_valid(&directory)? {
                index.rebuild(&lease::read_all(&path)?)?;
                index.mark_valid(&directory)?;
            }
            Ok(index)
        };
        Ok(Self {
            index: open_index().ok(),
            directory,
            names: data_dir.stores_names.then(|| NameStore::new(&path)),
            memory: data_dir.has_memory.then(|| MemoryFile::new(&path)),
            path,
            _lock: lock,
        })
    }

    /// Returns the addresses leased to the attachment. If there are none, falls back to old-style
    /// leases that name its container but no interface.
    pub fn addresses_of(&self, attachment: &Attachment) -> Result<Vec<IpAddr>> {
        self.find(attachment).map(|(_, addresses)| addresses)
    }

    /// Like [`Store::addresses_of`], but also returns the owner recorded in the leases.
    fn find(&self, attachment: &Attachment) -> Result<(Owner, Vec<IpAddr>)> {
        let owner = Owner(attachment.clone());
        for owner in [owner.clone(), Owner::without_interface(attachment)] {
            let addresses = self.leased_to(&owner)?;
            if !addresses.is_empty() {
                return Ok((owner, addresses));
            }
        }
        Ok((owner, Vec::new()))
    }

    fn leased_to(&self, owner: &Owner) -> Result<Vec<IpAddr>> {
        if let Some(index) = &self.index {
            let entry = index.get(owner).map_err(self.error("read the index of"))?;
            return Ok(entry.unwrap_or_default().addresses);
        }
        let leases = lease::read_all(&self.path).map_err(self.error("read the leases in"))?;
        let owned = leases
            .iter()
            .filter(|lease| lease.owner.as_ref() == Some(owner));
        Ok(owned.map(|lease| lease.address).collect())
    }

    /// Only the index has boot ids. Without it, every lease counts as current.
    fn is_from_earlier_boot(&self, owner: &Owner) -> io::Result<bool> {
        match &self.index {
            Some(index) => index.is_from_earlier_boot(owner),
            None => Ok(false),
        }
    }

    fn mark_valid(&self) -> io::Result<()> {
        match &self.index {
            Some(index) => index.mark_valid(&self.directory),
            None => Ok(()),
        }
    }

    /// Writes a lease for the attachment, which [`Store::lease`] then assigns to an address.
    pub fn prepare_lease(&self, attachment: &Attachment) -> Result<PendingLease> {
        PendingLease::new(&self.path, &Owner(attachment.clone()))
            .map_err(self.error("write a lease to"))
    }

    /// Leases `address`. Returns `false` if it is already leased.
    pub fn lease(&mut self, pending: &PendingLease, address: IpAddr) -> Result<bool> {
        pending
            .publish(&self.path, address)
            .map_err(self.error("write a lease to"))
    }

    /// Leases `address` and records it as the last address leased from range set number `set`.
    /// Returns `false` if it is already leased.
    pub fn lease_as_last(
        &mut self,
        pending: &PendingLease,
        address: IpAddr,
        set: usize,
    ) -> Result<bool> {
        if !self.lease(pending, address)? {
            return Ok(false);
        }
        match self.write_last_reserved(set, address) {
            Ok(()) => Ok(true),
            Err(error) => {
                self.revert(&[address])?;
                Err(self.error("write the last reserved address to")(error))
            }
        }
    }

    /// Completes ADD: adds the leased `addresses` to the index.
    pub fn commit(&mut self, attachment: &Attachment, mut addresses: Vec<IpAddr>) {
        let Some(index) = &self.index else {
            return;
        };
        let owner = Owner(attachment.clone());
        let update_index = || -> io::Result<()> {
            let existing = index.get(&owner)?.unwrap_or_default();
            addresses.extend(existing.addresses);
            index.set(&owner, addresses)?;
            index.mark_valid(&self.directory)
        };
        // ADD can succeed even if this fails: the index stays invalid, and the next call rebuilds
        // it.
        let _ = update_index();
    }

    /// Stores the DNS names and networks for an attachment's addresses. A failed write is an error
    /// only if the container has non-default networks, since it can run without names.
    pub fn write_details(
        &self,
        mut addresses: impl Iterator<Item = IpAddr>,
        details: &LeaseDetails,
    ) -> Result<()> {
        let Some(store) = &self.names else {
            return Ok(());
        };
        let written = addresses.try_for_each(|address| store.write(address, details.clone()));
        let Err(error) = written else {
            return Ok(());
        };
        let cause = format!("cannot write to {}: {error}", store.directory().display());
        // Without the file, the container would be treated as a member of the default network
        // instead of its own networks.
        if !details.networks.are_default() {
            return Err(Error::new(
                Code::Io,
                format!("cannot store the container's networks: {cause}"),
            ));
        }
        cni::warn(format!("the container has no DNS name: {cause}"));
        Ok(())
    }

    pub fn memory(&self) -> Memory {
        let (memory, problem) = self
            .memory
            .as_ref()
            .map(MemoryFile::read)
            .unwrap_or_default();
        if let Some(problem) = problem {
            cni::warn(problem);
        }
        memory
    }

    /// Applies `change` to the records of previous addresses. A failure is only a warning, because
    /// containers work without the records.
    pub fn remember(&self, change: impl FnOnce(&mut Memory)) {
        if let Some(file) = &self.memory
            && let Err(error) = file.change_locked(change)
        {
            cni::warn(format!(
                "the container's addresses may change at its next start: {error}"
            ));
        }
    }

    /// Removes the leases of an ADD that failed before [`Store::commit`].
    pub fn revert(&mut self, addresses: &[IpAddr]) -> Result<()> {
        addresses
            .iter()
            .try_for_each(|address| lease::remove(&self.path, *address))
            .and_then(|()| self.mark_valid())
            .map_err(self.error("remove leases from"))
    }

    /// Removes the leases of the attachment, if there are any.
    pub fn release(&mut self, attachment: &Attachment) -> Result<()> {
        let (owner, addresses) = self.find(attachment)?;
        if addresses.is_empty() {
            return Ok(());
        }
        self.remember(|memory| memory.record_del(&addresses));
        self.release_all(addresses.into_iter().map(|address| Lease {
            address,
            owner: Some(owner.clone()),
        }))
    }

    /// Removes the leases of the attachment if they are from before the current boot, and returns
    /// their addresses.
    pub fn release_from_earlier_boot(&mut self, attachment: &Attachment) -> Result<Vec<IpAddr>> {
        let (owner, addresses) = self.find(attachment)?;
        if addresses.is_empty() {
            return Ok(Vec::new());
        }
        let is_from_earlier_boot = self
            .is_from_earlier_boot(&owner)
            .map_err(self.error("read the index of"))?;
        if !is_from_earlier_boot {
            return Ok(Vec::new());
        }
        self.release(attachment)?;
        Ok(addresses)
    }

    /// Removes the leases that do not belong to a valid attachment.
    pub fn release_stale(&mut self, valid: &[Attachment]) -> Result<()> {
        let leases = lease::read_all(&self.path).map_err(self.error("read the leases in"))?;
        let stale = leases.into_iter().filter(|lease| {
            lease
                .owner
                .as_ref()
                .is_none_or(|owner| !owner.is_among(valid))
        });
        self.release_all(stale)?;
        // A DEL without `storeNames` leaves names files behind. Readers ignore those files, so
        // failing to remove them is harmless.
        if let Some(names) = &self.names {
            let _ = names.remove_invalid();
        }
        Ok(())
    }

    /// Removes the [reclaimable](Store::reclaimable) leases in `set`, along with their owners'
    /// leases in other sets. Returns how many were reclaimed in `set`.
    pub fn reclaim(&mut self, set: &RangeSet) -> Result<usize> {
        let reclaimable = self.reclaimable(set)?;
        if !reclaimable.is_empty() {
            // These addresses were in use until the host went down, so mark their records as
            // recently used.
            self.remember(|memory| {
                reclaimable
                    .iter()
                    .for_each(|it| memory.record_del(&[it.address]))
            });
            let leases = lease::read_all(&self.path).map_err(self.error("read the leases in"))?;
            let owners: HashSet<_> = reclaimable
                .iter()
                .filter_map(|lease| lease.owner.as_ref())
                .collect();
            // Removing a lease also removes its owner's index entry, which covers all of that
            // owner's addresses, so those leases must go too.
            let obsolete = leases.into_iter().filter(|lease| match &lease.owner {
                Some(owner) => owners.contains(owner),
                None => set.contains(lease.address),
            });
            self.release_all(obsolete)?;
        }
        Ok(reclaimable.len())
    }

    /// The leases of `set` whose pods no longer exist: those from before the current boot, and
    /// empty files, which remain after a power failure.
    pub fn reclaimable(&self, set: &RangeSet) -> Result<Vec<Lease>> {
        let read = || -> io::Result<Vec<Lease>> {
            let mut reclaimable = Vec::new();
            for lease in lease::read_all(&self.path)?
                .into_iter()
                .filter(|lease| set.contains(lease.address))
            {
                let is_reclaimable = match &lease.owner {
                    Some(owner) => self.is_from_earlier_boot(owner)?,
                    // No other process can be about to fill in the owner, because we hold the lock.
                    None => true,
                };
                if is_reclaimable {
                    reclaimable.push(lease);
                }
            }
            Ok(reclaimable)
        };
        read().map_err(self.error("read the leases in"))
    }

    pub fn owner(&self, address: IpAddr) -> Result<Option<Owner>> {
        let lease = lease::read(&self.path, address).map_err(self.error("read a lease in"))?;
        Ok(lease.and_then(|lease| lease.owner))
    }

    pub fn leased_addresses(&self) -> Result<HashSet<IpAddr>> {
        let addresses =
            lease::read_addresses(&self.path).map_err(self.error("list the leases in"))?;
        Ok(addresses.into_iter().collect())
    }

    /// The last address leased from range set number `set`. Like the reference plugin, we treat an
    /// unreadable or invalid file as missing, which merely restarts the round robin.
    pub fn last_reserved(&self, set: usize) -> Option<IpAddr> {
        let bytes = files::read_own(&self.last_reserved_path(set)).ok()?;
        str::from_utf8(&bytes).ok()?.trim().parse().ok()
    }

    /// Records a set's last leased address by overwriting the file in place. We avoid `O_TRUNC`
    /// because ext4 then flushes the file on close (`auto_da_alloc`), and the next call would wait
    /// for the disk.
    fn write_last_reserved(&self, set: usize, address: IpAddr) -> io::Result<()> {
        let path = self.last_reserved_path(set);
        let mut file = in_place::open_or_replace(&path, File::options().write(true), 0o600)?;
        let text = address.to_canonical().to_string();
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)
    }

    fn last_reserved_path(&self, set: usize) -> PathBuf {
        self.path.join(format!("last_reserved_ip.{set}"))
    }

    /// Removes the leases, their names, and the index entries of their owners.
    fn release_all(&mut self, mut leases: impl Iterator<Item = Lease>) -> Result<()> {
        let release = |lease: Lease| -> io::Result<()> {
            // Only remove the file if it still has the expected owner.
            let current = lease::read(&self.path, lease.address)?;
            if current.as_ref() == Some(&lease) {
                lease::remove(&self.path, lease.address)?;
                // Names are invalid without their lease, so a failure does no harm.
                if let Some(names) = &self.names {
                    let _ = names.remove(lease.address);
                }
            }
            match (&self.index, &lease.owner) {
                (Some(index), Some(owner)) => index.remove(owner),
                _ => Ok(()),
            }
        };
        leases
            .try_for_each(release)
            .and_then(|()| self.mark_valid())
            .map_err(self.error("remove leases from"))
    }

    /// Converts an error to code 5: `cannot ACTION DIRECTORY: ERROR`.
    fn error(&self, action: &'static str) -> impl FnOnce(io::Error) -> Error {
        move |error| io_error(format!("{action} {}", self.path.display()))(error)
    }
}

/// Code 5: `cannot ACTION: ERROR`.
fn io_error(action: String) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::new(Code::Io, format!("cannot {action}: {error}"))
}
