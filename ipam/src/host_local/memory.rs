//! Remembers each container's last addresses, so that it gets the same ones at its next start.
//!
//! Compose and Quadlets recreate containers, so container ids are not stable. Instead, we identify
//! a container by a *holder* string, made of its runtime, its networks and its name. A *record*
//! maps a holder to its addresses. Unlike a lease, a record does not reserve them: when a range has
//! no other free address, the address of the least recently used record goes to another container.
//!
//! A static address has a record of its own, which no container claims. It is handed out last.
//!
//! The records are stored in one file, which is protected by the lock on the lease directory. Each
//! line has the form `HOLDER ADDRESS,... [MAC [fixed]]`. The most recently used record comes last.

use std::fmt::Display;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use cni::networks::Networks;
use cni::{Call, files, in_place};

use super::conf::{HOLDER_ARG, memory_directory};
use super::name_sources::parse_addresses;
use super::{lease, lock};

const FILE: &str = "previous";
const FIXED: &str = "fixed";
/// The start of a static address's holder.
const STATIC: &str = "static/";
/// Limits the number of records, which would otherwise grow without bound in a range that never
/// fills up. Records whose address is currently leased are kept even beyond this limit.
const MAX_RECORDS: usize = 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    pub holder: String,
    pub addresses: Vec<IpAddr>,
    /// The MAC of a Docker container; otherwise empty.
    pub mac: String,
    /// Whether the user has chosen the MAC.
    pub is_mac_fixed: bool,
}

/// The records of one network, least recently used first. No holder or address occurs twice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory(Vec<Record>);

/// The file that holds a [`Memory`].
#[derive(Clone, Debug)]
pub struct MemoryFile {
    leases: PathBuf,
    path: PathBuf,
}

/// Builds the holder string for the container `name`. If `name` is empty, the result is the prefix
/// shared by all holders with this runtime and these networks.
pub fn holder(runtime: &str, networks: &Networks, name: &str) -> String {
    format!(
        "{runtime}/{}/{name}",
        Vec::from_iter(networks.names()).join(",")
    )
}

/// The holder for an ADD from Docker or podman; `None` for other runtimes. We recognise podman by
/// `runtimeConfig.aliases`, which no other runtime passes.
pub(super) fn holder_of(call: &Call, networks: &Networks) -> Option<String> {
    let is_podman = call.conf.raw()["runtimeConfig"]["aliases"].is_object();
    let name = call.args.value("K8S_POD_NAME").filter(|_| is_podman);
    let of_docker = call.args.value(HOLDER_ARG).map(str::to_owned);
    of_docker
        .or_else(|| Some(holder("podman", networks, name?)))
        .filter(|holder| !holder.is_empty() && !holder.contains(char::is_whitespace))
}

impl Memory {
    pub fn records(&self) -> &[Record] {
        &self.0
    }

    pub fn get(&self, holder: &str) -> Option<&Record> {
        self.0.iter().find(|record| record.holder == holder)
    }

    /// All remembered addresses, in the order in which they may go to other containers.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.by_dispensability()
            .flat_map(|it| &it.addresses)
            .copied()
    }

    /// The records, least recently used first, but those of static addresses last.
    fn by_dispensability(&self) -> impl Iterator<Item = &Record> {
        let of_kind = |is_static| {
            self.0
                .iter()
                .filter(move |it| it.holder.starts_with(STATIC) == is_static)
        };
        of_kind(false).chain(of_kind(true))
    }

    /// Adds `new` as the most recent record, and removes any record that shares its holder or one
    /// of its addresses.
    pub fn insert(&mut self, new: Record) {
        self.forget(&new.addresses);
        self.0.retain(|record| record.holder != new.holder);
        if !new.addresses.is_empty() {
            self.0.push(new);
        }
    }

    /// Records that an ADD has leased the addresses in `leased`.
    ///
    /// Addresses that the user explicitly `requested` are static. However, a requested address that is
    /// already in the holder's record stays there, because `podman network reload` requests the
    /// container's current addresses.
    pub fn record_add(&mut self, holder: Option<&str>, leased: &[IpAddr], requested: &[IpAddr]) {
        let former = holder.and_then(|holder| self.get(holder)).cloned();
        let mut record = former.unwrap_or_default();
        // If a container without a holder takes a remembered address, give the address a
        // placeholder record. Otherwise it would be the only address without a record, and every
        // later container without a holder would get it.
        let displaces = self.0.iter().any(|record| record.has_any(leased));
        let nameless = leased
            .first()
            .filter(|_| displaces)
            .map(|it| format!("-/{it}"));
        self.forget(leased);
        if let Some(holder) = holder.or(nameless.as_deref()) {
            let is_dynamic = |it: &IpAddr| !requested.contains(it) || record.addresses.contains(it);
            let (dynamic, fixed): (Vec<_>, Vec<_>) = leased.iter().copied().partition(is_dynamic);
            record.addresses = dynamic;
            holder.clone_into(&mut record.holder);
            self.insert(record);
            self.0
                .extend(fixed.into_iter().map(Record::of_static_address));
        }
    }

    /// Marks the record with the `released` addresses as the most recently used.
    pub fn record_del(&mut self, released: &[IpAddr]) {
        if let Some(position) = self.0.iter().position(|it| it.has_any(released)) {
            self.0[position..].rotate_left(1);
        }
    }

    fn forget(&mut self, addresses: &[IpAddr]) {
        self.0.retain(|record| !record.has_any(addresses));
    }
}

impl Record {
    pub fn of_static_address(address: IpAddr) -> Self {
        Self {
            holder: format!("{STATIC}{address}"),
            addresses: vec![address],
            ..Self::default()
        }
    }

    fn has_any(&self, addresses: &[IpAddr]) -> bool {
        self.addresses.iter().any(|it| addresses.contains(it))
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let record = Self {
            holder: words.next()?.to_owned(),
            addresses: parse_addresses(words.next()?),
            mac: words.next().unwrap_or_default().to_owned(),
            is_mac_fixed: words.next() == Some(FIXED),
        };
        (!record.addresses.is_empty()).then_some(record)
    }

    fn line(&self) -> String {
        let addresses = Vec::from_iter(self.addresses.iter().map(IpAddr::to_string)).join(",");
        let fixed = if self.is_mac_fixed { FIXED } else { "" };
        let line = format!("{} {addresses} {} {fixed}", self.holder, self.mac);
        format!("{}\n", line.trim_end())
    }
}

impl MemoryFile {
    /// Locates the file for the network whose lease directory is `leases`.
    pub fn new(leases: &Path) -> Self {
        Self {
            leases: leases.to_owned(),
            path: memory_directory(leases).join(FILE),
        }
    }

    /// Takes the lease lock, and applies `change` to the records.
    ///
    /// # Errors
    /// If waiting for the lock times out, or if a file cannot be written.
    pub fn change<T>(&self, change: impl FnOnce(&mut Memory) -> T) -> io::Result<T> {
        fs::create_dir_all(&self.leases)?;
        let _lock = lock::acquire(&self.leases).map_err(|error| io::Error::other(error.msg))?;
        self.change_locked(change)
    }

    /// Reads the records, and says why some or all of them are lost. At worst, containers then don't
    /// get their previous addresses back. Only a caller with the lock gets a consistent result.
    pub fn read(&self) -> (Memory, Option<String>) {
        let problem = |cause: &dyn Display| {
            let path = self.path.display();
            Some(format!(
                "cannot read {path}, so containers may get other addresses: {cause}"
            ))
        };
        let bytes = match files::read_own(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if files::is_missing(&error) => Vec::new(),
            Err(error) => return (Memory::default(), problem(&error)),
        };
        let text = String::from_utf8_lossy(&bytes);
        let memory = Memory(text.lines().filter_map(Record::parse).collect());
        match text.lines().count() - memory.0.len() {
            0 => (memory, None),
            count => (
                memory,
                problem(&format_args!("{count} of its lines are damaged")),
            ),
        }
    }

    /// Applies `change` to the records, and writes them back if they differ. The caller must hold
    /// the lock.
    pub(super) fn change_locked<T>(&self, change: impl FnOnce(&mut Memory) -> T) -> io::Result<T> {
        let (stored, _) = self.read();
        let mut memory = stored.clone();
        let result = change(&mut memory);
        if memory != stored {
            self.write(&memory)?;
        }
        Ok(result)
    }

    /// Overwrites the file in place, because replacing it by a rename would make ext4 flush it to
    /// disk, which is slow.
    fn write(&self, memory: &Memory) -> io::Result<()> {
        let is_leased = |address: &IpAddr| lease::path(&self.leases, *address).exists();
        let unleased = memory
            .by_dispensability()
            .filter(|it| !it.addresses.iter().any(is_leased));
        let excess = memory.0.len().saturating_sub(MAX_RECORDS);
        let dropped: Vec<&str> = unleased.take(excess).map(|it| &*it.holder).collect();
        let kept = memory.0.iter().filter(|it| !dropped.contains(&&*it.holder));
        let text: String = kept.map(Record::line).collect();
        let directory = memory_directory(&self.leases);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        let mut file = in_place::open_or_replace(&self.path, File::options().write(true), 0o600)?;
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn static_address_is_handed_out_last() {
        let [fixed, job] = [13, 2].map(|last| IpAddr::from([10, 32, 0, last]));
        let mut memory = Memory::default();
        memory.record_add(Some("podman/heddle/dns"), &[fixed], &[fixed]);
        memory.record_add(Some("podman/heddle/job"), &[job], &[]);
        assert_eq!(Vec::from_iter(memory.addresses()), [job, fixed]);
        assert_eq!(memory.get("podman/heddle/dns"), None);
    }

    #[test]
    fn damaged_lines_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let file = MemoryFile::new(&directory.path().join("net"));
        assert_eq!(file.read().1, None);
        fs::create_dir_all(file.path.parent().unwrap()).unwrap();
        fs::write(&file.path, "docker/heddle/db 10.32.0.2\n\0\0\0").unwrap();
        let (memory, problem) = file.read();
        assert_eq!(memory.records().len(), 1);
        assert!(problem.unwrap().ends_with("1 of its lines are damaged"));
    }

    #[test]
    fn full_file_drops_the_oldest_record_without_a_lease() {
        let directory = tempfile::tempdir().unwrap();
        let leases = directory.path().join("net");
        fs::create_dir(&leases).unwrap();
        let record = |number: u32| Record {
            holder: format!("docker/heddle/c{number}"),
            addresses: vec![IpAddr::V4(number.into())],
            mac: "02:00:00:00:00:01".to_owned(),
            is_mac_fixed: number == 1,
        };
        fs::write(leases.join("0.0.0.1"), "running").unwrap();
        let file = MemoryFile::new(&leases);
        let fill = |memory: &mut Memory| (1..=1025).for_each(|it| memory.insert(record(it)));
        file.change(fill).unwrap();
        assert_eq!(file.read().0.records()[..2], [record(1), record(3)]);
    }
}
