//! The DNS names of leases, for `storeNames`: one file for each address, in a directory that the reference plugin does not read.
//!
//! A file contains the boot id, the names and the owner of the lease. It is valid only while boot and owner match, so names
//! do not outlive a lease that another program removes, and do not pass to the next owner of the address.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use cni::files::{self, Durability};

use super::conf::names_directory;
use super::index::read_boot_id;
use super::lease::{self, Lease, Owner};
use super::lock;
use super::name_sources::normalise;

/// The names of the leases of one network.
#[derive(Clone, Debug)]
pub struct NameStore {
    leases: PathBuf,
    directory: PathBuf,
}

/// The content of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Record {
    boot_id: String,
    names: Vec<String>,
    owner: Owner,
}

impl NameStore {
    /// `leases` is the directory of the network's leases, by default `/var/lib/cni/networks/<network>`.
    pub fn new(leases: &Path) -> Self {
        Self {
            leases: leases.to_owned(),
            directory: names_directory(leases),
        }
    }

    /// The directory of the files, which the first name creates. Each is named after its address, and appears by `rename(2)`.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The names of `address`, the main one first; none unless it was leased in this boot and still is.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn read(&self, address: IpAddr) -> io::Result<Vec<String>> {
        let bytes = match files::read_own(&self.path(address)) {
            Err(error) if files::is_missing(&error) => return Ok(Vec::new()),
            read => read?,
        };
        let Some(record) = Record::parse(&String::from_utf8_lossy(&bytes)) else {
            return Ok(Vec::new());
        };
        let owner = lease::read(&self.leases, address)?.and_then(|lease| lease.owner);
        let is_valid = owner == Some(record.owner) && record.boot_id == read_boot_id()?;
        Ok(if is_valid { record.names } else { Vec::new() })
    }

    /// All addresses that have names, as [`NameStore::read`] returns them. An unreadable file affects no other address.
    ///
    /// # Errors
    /// If the directory exists and cannot be read.
    pub fn read_all(&self) -> io::Result<BTreeMap<IpAddr, Vec<String>>> {
        let addresses = self.addresses()?.into_iter();
        Ok(addresses
            .filter_map(|address| Some((address, self.read(address).ok()?)))
            .filter(|(_, names)| !names.is_empty())
            .collect())
    }

    /// Replaces the names of `lease` by the valid ones of `names`. Nothing changes if the lease is gone or has another owner.
    ///
    /// # Errors
    /// After a timeout for the lock of the leases, or if a file cannot be read or written.
    pub fn set(&self, lease: &Lease, names: &[String]) -> io::Result<()> {
        let _lock = lock::acquire(&self.leases).map_err(|error| io::Error::other(error.msg))?;
        match &lease.owner {
            Some(owner) if lease::read(&self.leases, lease.address)?.as_ref() == Some(lease) => {
                self.write(lease.address, owner, names)
            }
            _ => Ok(()),
        }
    }

    /// As [`NameStore::set`], for a caller that holds the lock and knows the owner.
    pub(super) fn write(&self, address: IpAddr, owner: &Owner, names: &[String]) -> io::Result<()> {
        let record = Record {
            boot_id: read_boot_id()?,
            names: normalise(names.iter().map(String::as_str)),
            owner: owner.clone(),
        };
        if record.names.is_empty() {
            return self.remove(address);
        }
        let (path, content) = (self.path(address), record.content());
        let replace = || files::replace(&path, &content, 0o600, Durability::None);
        match replace() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let mut builder = DirBuilder::new();
                builder.recursive(true).mode(0o700);
                builder.create(&self.directory)?;
                replace()
            }
            replaced => replaced,
        }
    }

    pub(super) fn remove(&self, address: IpAddr) -> io::Result<()> {
        files::remove(&self.path(address))
    }

    /// Removes the files that are no longer valid. The caller holds the lock.
    pub(super) fn remove_invalid(&self) -> io::Result<()> {
        for address in self.addresses()? {
            if self.read(address)?.is_empty() {
                self.remove(address)?;
            }
        }
        Ok(())
    }

    fn addresses(&self) -> io::Result<Vec<IpAddr>> {
        match lease::read_addresses(&self.directory) {
            Err(error) if files::is_missing(&error) => Ok(Vec::new()),
            read => read,
        }
    }

    fn path(&self, address: IpAddr) -> PathBuf {
        lease::path(&self.directory, address)
    }
}

impl Record {
    pub(super) fn parse(content: &str) -> Option<Self> {
        let (boot_id, rest) = content.split_once('\n')?;
        let (names, owner) = rest.split_once('\n')?;
        Some(Self {
            boot_id: boot_id.to_owned(),
            names: normalise(names.split(' ')),
            owner: Owner::parse(owner)?,
        })
    }

    fn content(&self) -> Vec<u8> {
        let lines = format!("{}\n{}\n", self.boot_id, self.names.join(" "));
        [lines.into_bytes(), self.owner.content()].concat()
    }
}
