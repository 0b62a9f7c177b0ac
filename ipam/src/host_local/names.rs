//! Stores each lease's DNS names and networks (`storeNames`): one file per address, in a directory
//! that the reference plugin doesn't read.
//!
//! A file contains the boot id, the names and the lease's owner. The file is valid only while its
//! boot id and owner are still current. So if another program removes the lease, the names expire
//! with it, and the address's next owner does not inherit them. All other details, such as the
//! networks, are stored in the list of names, as words with a leading dot.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use cni::files::{self, Durability};
use cni::networks::Networks;

use super::conf::names_directory;
use super::index::read_boot_id;
use super::lease::{self, Lease, Owner};
use super::lock;
use super::name_sources::{count_ignored, normalise, parse_addresses};

const NETWORKS: &str = ".networks=";
/// Introduces the word that lists the networks with their allowed ports. [`NETWORKS`] lists them
/// without ports.
const PORTS: &str = ".ports=";
const CONTAINER: &str = ".container=";
const IGNORED: &str = ".ignored=";
const NAMESPACE: &str = ".namespace=";
const SERVERS: &str = ".servers=";
/// `ENOMEM`, `ENFILE` and `EMFILE`: the reader ran out of resources, which says nothing about the
/// file.
const EXHAUSTED: [i32; 3] = [12, 23, 24];

/// The DNS names of one network's leases.
#[derive(Clone, Debug)]
pub struct NameStore {
    leases: PathBuf,
    directory: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseDetails {
    /// The DNS names, primary name first.
    pub names: Vec<String>,
    /// How many of the runtime's names were ignored because they are invalid or exceed the limit.
    pub ignored_names: usize,
    /// The networks of this attachment. The container's other attachments may be in other networks.
    pub networks: Networks,
    /// An id that is shared by all of the container's attachments, and contains no whitespace.
    /// Except with Docker, it is the same as the container id in `owner`.
    pub container: String,
    pub owner: Owner,
    pub lookups: Lookups,
}

/// How a container's own DNS queries are resolved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    /// The namespace of a Nomad job, unless it is the default one.
    pub namespace: Option<String>,
    /// The DNS servers that the user has chosen for resolving names outside the cluster, if any.
    pub servers: Vec<IpAddr>,
}

/// The content of a names file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NameRecord {
    boot_id: String,
    details: LeaseDetails,
}

/// The default details for a lease that has no names file.
impl From<Owner> for LeaseDetails {
    fn from(owner: Owner) -> Self {
        Self {
            names: Vec::new(),
            ignored_names: 0,
            networks: Networks::default(),
            container: owner.0.container_id.clone(),
            owner,
            lookups: Lookups::default(),
        }
    }
}

impl NameStore {
    /// `leases` is the network's lease directory, by default `/var/lib/cni/networks/<network>`.
    pub fn new(leases: &Path) -> Self {
        Self {
            leases: leases.to_owned(),
            directory: names_directory(leases),
        }
    }

    /// The directory that holds the names files, created on the first write. Each file is named
    /// after its address and put in place with `rename(2)`.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the names of `address`, primary name first. The list is empty unless the address was
    /// leased during this boot and is still leased.
    pub fn read(&self, address: IpAddr) -> io::Result<Vec<String>> {
        let details = self.details(address)?;
        Ok(details.map_or_else(Vec::new, |details| details.names))
    }

    /// Returns the stored details of one lease, or `None` if it has no valid file.
    pub fn details(&self, address: IpAddr) -> io::Result<Option<LeaseDetails>> {
        let bytes = match files::read_own(&self.path(address)) {
            Err(error) if files::is_missing(&error) => return Ok(None),
            read => read?,
        };
        let Some(NameRecord { boot_id, details }) =
            NameRecord::parse(&String::from_utf8_lossy(&bytes))
        else {
            return Ok(None);
        };
        let is_valid =
            self.owner(address)?.as_ref() == Some(&details.owner) && boot_id == read_boot_id()?;
        Ok(is_valid.then_some(details))
    }

    /// Returns the details of every address that has a valid file. Unreadable files are skipped.
    ///
    /// # Errors
    /// If the directory exists but cannot be read, or if this process runs out of memory or file
    /// descriptors.
    pub fn read_all(&self) -> io::Result<BTreeMap<IpAddr, LeaseDetails>> {
        let mut all = BTreeMap::new();
        for address in self.addresses()? {
            match self.details(address) {
                Ok(Some(details)) => {
                    all.insert(address, details);
                }
                Ok(None) => {}
                Err(error) if is_exhaustion(&error) => return Err(error),
                // Skip this address: one bad file must not cost all other containers their names.
                Err(_) => {}
            }
        }
        Ok(all)
    }

    /// Normalises `names` the way [`NameStore::set`] would.
    pub fn would_store<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<String> {
        normalise(names.into_iter().map(String::as_str))
    }

    /// Replaces the lease's names with the valid entries in `names`. Does nothing if the lease is
    /// gone or has a different owner.
    ///
    /// # Errors
    /// If waiting for the lease lock times out, or if a file cannot be read or written.
    pub fn set(&self, lease: &Lease, names: &[String]) -> io::Result<()> {
        self.change(lease, |details| {
            details.names = names.to_vec();
            details.ignored_names = 0;
        })
    }

    /// Applies `change` to the details of `lease`. Nothing changes if the lease is gone or has
    /// another owner.
    ///
    /// # Errors
    /// Same as [`NameStore::set`].
    pub fn change(&self, lease: &Lease, change: impl FnOnce(&mut LeaseDetails)) -> io::Result<()> {
        let _lock = lock::acquire(&self.leases).map_err(|error| io::Error::other(error.msg))?;
        let Some(owner) = self
            .owner(lease.address)?
            .filter(|owner| lease.owner.as_ref() == Some(owner))
        else {
            return Ok(());
        };
        let mut details = self.details(lease.address)?.unwrap_or_else(|| owner.into());
        change(&mut details);
        self.write(lease.address, details)
    }

    /// Replaces an address's file. The caller must hold the lock and ensure that `details.owner`
    /// owns the lease.
    pub(super) fn write(&self, address: IpAddr, mut details: LeaseDetails) -> io::Result<()> {
        let stored = Self::would_store(&details.names);
        details.ignored_names += count_ignored(&details.names, &stored);
        details.names = stored;
        let record = NameRecord {
            boot_id: read_boot_id()?,
            details,
        };
        let path = self.path(address);
        let content = record.content();
        // The file need not survive a power failure: its boot id makes it invalid after a reboot.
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
            if self.details(address)?.is_none() {
                self.remove(address)?;
            }
        }
        Ok(())
    }

    fn owner(&self, address: IpAddr) -> io::Result<Option<Owner>> {
        Ok(lease::read(&self.leases, address)?.and_then(|lease| lease.owner))
    }

    /// The addresses that have a file, valid or not.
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

fn is_exhaustion(error: &io::Error) -> bool {
    error
        .raw_os_error()
        .is_some_and(|code| EXHAUSTED.contains(&code))
}

impl NameRecord {
    /// The inverse of [`NameRecord::content`]; `None` for a damaged file.
    pub(super) fn parse(content: &str) -> Option<Self> {
        let (boot_id, rest) = content.split_once('\n')?;
        let (words, owner) = rest.split_once('\n')?;
        let value = |key| words.split(' ').find_map(|word| word.strip_prefix(key));
        let mut details = LeaseDetails::from(Owner::parse(owner)?);
        // `normalise` drops the words that begin with a dot, because their first label is empty.
        details.names = normalise(words.split(' '));
        if let Some(list) = value(PORTS).or_else(|| value(NETWORKS)) {
            details.networks = list.parse().ok()?;
        }
        details.ignored_names = value(IGNORED).and_then(|it| it.parse().ok()).unwrap_or(0);
        if let Some(container) = value(CONTAINER) {
            container.clone_into(&mut details.container);
        }
        details.lookups = Lookups {
            namespace: value(NAMESPACE).map(str::to_owned),
            servers: parse_addresses(value(SERVERS).unwrap_or_default()),
        };
        Some(Self {
            boot_id: boot_id.to_owned(),
            details,
        })
    }

    /// The file format: a line with the boot id, a line of space-separated words, then the owner as
    /// in a lease file.
    fn content(&self) -> Vec<u8> {
        let LeaseDetails {
            names,
            ignored_names,
            networks,
            container,
            owner,
            lookups,
        } = &self.details;
        let mut words = names.clone();
        if !networks.are_default() {
            let without_ports = networks.without_ports();
            words.push(format!("{NETWORKS}{without_ports}"));
            if without_ports != *networks {
                words.push(format!("{PORTS}{networks}"));
            }
        }
        if *ignored_names > 0 {
            words.push(format!("{IGNORED}{ignored_names}"));
        }
        if *container != owner.0.container_id {
            words.push(format!("{CONTAINER}{container}"));
        }
        if let Some(namespace) = &lookups.namespace {
            words.push(format!("{NAMESPACE}{namespace}"));
        }
        if !lookups.servers.is_empty() {
            let servers: Vec<_> = lookups.servers.iter().map(IpAddr::to_string).collect();
            words.push(format!("{SERVERS}{}", servers.join(",")));
        }
        let lines = format!("{}\n{}\n", self.boot_id, words.join(" "));
        [lines.into_bytes(), owner.content()].concat()
    }
}
