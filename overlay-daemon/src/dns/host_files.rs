//! How the host resolves names: `/etc/resolv.conf` and `/etc/hosts`.
//!
//! Like glibc, we detect changes by checking the files' metadata when a query arrives. Unlike
//! inotify, this needs no special cases for renames, symlinks and bind mounts, and does not wake an
//! idle daemon.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cni::files::is_missing;
use node_host::resolver_files::words;
use tracing::{debug, warn};

use crate::system::file_version::FileVersion;

/// The minimum interval between checks of a file's metadata.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Anything beyond this size is ignored.
const MAX_FILE_SIZE: u64 = 1 << 20;
/// `MAXNS` of resolv.conf(5).
pub const MAX_SERVERS: usize = 3;

/// The parsed content of a file. A missing file is treated as empty.
#[derive(Debug)]
pub struct FollowedFile<T> {
    path: PathBuf,
    parse: fn(&str) -> T,
    content: Arc<T>,
    /// The version from which `content` was read; `None` for a missing file.
    version: Option<FileVersion>,
    interval: Duration,
    next_check: Instant,
}

impl<T> FollowedFile<T> {
    /// The first call of [`Self::read`] reads the file.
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

    /// Checks the file on every read, so that a change applies to the very next query.
    pub fn without_delay(self) -> Self {
        Self {
            interval: Duration::ZERO,
            ..self
        }
    }

    /// Returns the content, first reloading it if the interval has passed and the file has changed.
    pub fn read(&mut self) -> Arc<T> {
        let now = Instant::now();
        if now >= self.next_check {
            self.next_check = now + self.interval;
            if let Err(error) = self.refresh() {
                // Keep the last content. The next check tries again.
                debug!(%error, path = ?self.path, "cannot read a file for DNS");
            }
        }
        Arc::clone(&self.content)
    }

    /// Parses the file again if its version has changed.
    fn refresh(&mut self) -> io::Result<()> {
        let version = self.current_version();
        if version == self.version {
            return Ok(());
        }
        let mut bytes = Vec::new();
        if version.is_some() {
            let file = File::open(&self.path)?;
            file.take(MAX_FILE_SIZE).read_to_end(&mut bytes)?;
            if bytes.len() as u64 == MAX_FILE_SIZE {
                warn!(
                    "containers get only the first {MAX_FILE_SIZE} bytes of {}: shorten the file",
                    self.path.display()
                );
            }
        }
        self.content = Arc::new((self.parse)(&String::from_utf8_lossy(&bytes)));
        self.version = version;
        Ok(())
    }

    /// `None` unless the path leads to a regular file.
    fn current_version(&self) -> Option<FileVersion> {
        let metadata = match fs::metadata(&self.path) {
            Ok(metadata) => metadata,
            Err(error) => {
                // A path that cannot be followed counts as missing, until a later check succeeds.
                if !is_missing(&error) {
                    debug!(%error, path = ?self.path, "cannot examine a file for DNS");
                }
                return None;
            }
        };
        metadata.is_file().then(|| metadata.into())
    }
}

/// The hosts(5) entries that are also valid inside a container.
#[derive(Debug, Default)]
pub struct Hosts {
    /// The addresses for each lowercased name.
    pub addresses: HashMap<String, Vec<IpAddr>>,
    /// The first name of each address.
    pub names: HashMap<IpAddr, String>,
}

impl Hosts {
    /// Skips invalid names and lines that do not begin with an address.
    pub fn parse(text: &str) -> Self {
        let mut hosts = Self::default();
        for line in text.lines() {
            let mut words = words(line);
            let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>) else {
                continue;
            };
            if !is_global(&address) {
                continue;
            }
            for word in words {
                let name = word.to_ascii_lowercase();
                if names::is_valid_name(&name) {
                    hosts.add(name, address);
                }
            }
        }
        hosts
    }

    fn add(&mut self, name: String, address: IpAddr) {
        self.names.entry(address).or_insert_with(|| name.clone());
        let addresses = self.addresses.entry(name).or_default();
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
}

/// Whether the address means the same on every host and link.
fn is_global(address: &IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    !(address.is_loopback() || address.is_unspecified() || address.is_multicast() || is_link_local)
}
