//! How the host resolves names: `/etc/resolv.conf` and `/etc/hosts`.
//!
//! A query compares the files' metadata, as glibc does. Unlike inotify, this needs no special cases for renames, symbolic links and bind
//! mounts, and does not wake an idle daemon.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::Read;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use node_host::resolver_files::words;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The rest of a larger file is ignored.
const MAX_FILE_SIZE: u64 = 1 << 20;
/// `MAXNS` of resolv.conf(5).
pub const MAX_SERVERS: usize = 3;

/// The parsed content of a file. A missing file is empty.
#[derive(Debug)]
pub struct Followed<T> {
    path: PathBuf,
    parse: fn(&str) -> T,
    content: Arc<T>,
    /// Device, inode, size, and time of the last change.
    version: Option<(u64, u64, u64, i64, i64)>,
    interval: Duration,
    next_check: Instant,
}

impl<T> Followed<T> {
    pub fn new(path: impl Into<PathBuf>, parse: fn(&str) -> T) -> Self {
        Self {
            path: path.into(),
            parse,
            content: Arc::new(parse("")),
            version: None,
            interval: CHECK_INTERVAL,
            next_check: Instant::now(),
        }
    }

    /// Makes a change apply to the next query.
    pub fn without_delay(self) -> Self {
        Self {
            interval: Duration::ZERO,
            ..self
        }
    }

    pub fn current(&mut self) -> Arc<T> {
        let now = Instant::now();
        if now >= self.next_check {
            self.next_check = now + self.interval;
            self.refresh();
        }
        Arc::clone(&self.content)
    }

    fn refresh(&mut self) {
        let metadata = fs::metadata(&self.path).ok().filter(fs::Metadata::is_file);
        let version = metadata.map(|file| {
            (
                file.dev(),
                file.ino(),
                file.len(),
                file.ctime(),
                file.ctime_nsec(),
            )
        });
        if version == self.version {
            return;
        }
        let mut bytes = Vec::new();
        let mut read = || {
            File::open(&self.path)?
                .take(MAX_FILE_SIZE)
                .read_to_end(&mut bytes)
        };
        if version.is_none() || read().is_ok() {
            self.content = Arc::new((self.parse)(&String::from_utf8_lossy(&bytes)));
            self.version = version;
        }
    }
}

/// The entries of hosts(5) that mean the same in a container.
#[derive(Debug, Default)]
pub struct Hosts {
    pub addresses: HashMap<String, Vec<IpAddr>>,
    pub names: HashMap<IpAddr, String>,
}

impl Hosts {
    pub fn parse(text: &str) -> Self {
        let mut hosts = Self::default();
        for line in text.lines() {
            let mut words = words(line);
            let Some(address) = words
                .next()
                .and_then(|word| word.parse().ok())
                .filter(is_global)
            else {
                continue;
            };
            for name in words
                .map(str::to_ascii_lowercase)
                .filter(|name| names::is_valid_name(name))
            {
                hosts.names.entry(address).or_insert_with(|| name.clone());
                let addresses = hosts.addresses.entry(name).or_default();
                if !addresses.contains(&address) {
                    addresses.push(address);
                }
            }
        }
        hosts
    }
}

/// Whether the address does not depend on the host or link of its user.
fn is_global(address: &IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    !(address.is_loopback() || address.is_unspecified() || address.is_multicast() || is_link_local)
}
