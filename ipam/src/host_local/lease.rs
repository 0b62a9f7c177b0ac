//! Lease files. Each is named after its address and contains its owner, in the reference plugin's
//! format.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use cni::{Attachment, files};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag};
use nix::unistd::linkat;

/// Mode of a lease file, as in the reference plugin.
const MODE: u32 = 0o600;

/// The attachment that owns a lease. The interface name is empty if a very old plugin wrote the
/// lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Owner(pub Attachment);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    pub address: IpAddr,
    /// `None` if the file is empty, which can happen after a power failure.
    pub owner: Option<Owner>,
}

/// A lease that is prepared but not yet tied to an address. [`PendingLease::publish`] creates the
/// lease file with its full content.
#[derive(Debug)]
pub enum PendingLease {
    /// An unnamed file (`O_TMPFILE`).
    Unnamed(File),
    /// The content, for file systems without `O_TMPFILE`.
    Content(Vec<u8>),
}

impl Owner {
    /// The owner as very old plugins recorded it: only the container id.
    pub fn without_interface(attachment: &Attachment) -> Self {
        Self(Attachment {
            container_id: attachment.container_id.clone(),
            ifname: String::new(),
        })
    }

    /// Whether the owner is one of `attachments`. An owner without an interface name matches on the
    /// container id alone.
    pub fn is_among(&self, attachments: &[Attachment]) -> bool {
        attachments.iter().any(|valid| {
            valid.container_id == self.0.container_id
                && (self.0.ifname.is_empty() || valid.ifname == self.0.ifname)
        })
    }

    /// The content of a lease file, in the format of the reference plugin.
    pub(super) fn content(&self) -> Vec<u8> {
        format!("{}\r\n{}", self.0.container_id, self.0.ifname).into_bytes()
    }

    /// The inverse of [`Owner::content`]; `None` for an empty file.
    pub(super) fn parse(content: &str) -> Option<Self> {
        let content = content.trim();
        let (container_id, ifname) = content.split_once('\n').unwrap_or((content, ""));
        let attachment = Attachment {
            container_id: container_id.trim_end().to_owned(),
            ifname: ifname.to_owned(),
        };
        (!attachment.container_id.is_empty()).then_some(Self(attachment))
    }
}

/// The path of a lease file. An IPv4-mapped IPv6 address uses the plain IPv4 name.
pub fn path(leases: &Path, address: IpAddr) -> PathBuf {
    leases.join(address.to_canonical().to_string())
}

/// The leased addresses in the directory `leases`. Files with other names, such as the lock, are
/// skipped.
pub fn read_addresses(leases: &Path) -> io::Result<Vec<IpAddr>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(leases)? {
        let name = entry?.file_name();
        found.extend(name.to_str().and_then(|name| name.parse::<IpAddr>().ok()));
    }
    Ok(found)
}

/// Reads all leases of a network. `leases` is its directory, by default
/// `/var/lib/cni/networks/<network>`.
pub fn read_all(leases: &Path) -> io::Result<Vec<Lease>> {
    let mut found = Vec::new();
    for address in read_addresses(leases)? {
        found.extend(read(leases, address)?);
    }
    Ok(found)
}

/// Reads the lease of `address`; `None` if it is not leased.
pub fn read(leases: &Path, address: IpAddr) -> io::Result<Option<Lease>> {
    match files::read_own(&path(leases, address)) {
        Ok(bytes) => Ok(Some(Lease {
            address,
            owner: Owner::parse(&String::from_utf8_lossy(&bytes)),
        })),
        // A directory is not a lease, although it does keep this address from being leased.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::IsADirectory
            ) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Removes the lease of `address`, if there is one.
pub fn remove(leases: &Path, address: IpAddr) -> io::Result<()> {
    remove_if_exists(&path(leases, address))
}

pub fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

impl PendingLease {
    /// Writes the owner to an unnamed file in the directory `leases`, if the file system supports
    /// that.
    pub fn new(leases: &Path, owner: &Owner) -> io::Result<Self> {
        let unnamed = OpenOptions::new()
            .write(true)
            .mode(MODE)
            .custom_flags(OFlag::O_TMPFILE.bits())
            .open(leases);
        match unnamed {
            Ok(mut file) => file
                .write_all(&owner.content())
                .map(|()| Self::Unnamed(file)),
            // EOPNOTSUPP means that the file system lacks O_TMPFILE; EISDIR and EINVAL mean that
            // the kernel lacks it.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::Unsupported
                        | io::ErrorKind::IsADirectory
                        | io::ErrorKind::InvalidInput
                ) =>
            {
                Ok(Self::Content(owner.content()))
            }
            Err(error) => Err(error),
        }
    }

    /// Creates the lease file. Returns `false` if the address is already leased.
    pub fn publish(&self, leases: &Path, address: IpAddr) -> io::Result<bool> {
        let path = path(leases, address);
        let created = match self {
            Self::Unnamed(file) => link_unnamed(file, &path),
            Self::Content(content) => create(&path, content),
        };
        match created {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|()| true),
        }
    }
}

/// Links a file opened with `O_TMPFILE` to `path`. Fails if `path` exists.
fn link_unnamed(file: &File, path: &Path) -> io::Result<()> {
    let linked = match linkat(file, "", AT_FDCWD, path, AtFlags::AT_EMPTY_PATH) {
        // AT_EMPTY_PATH requires CAP_DAC_READ_SEARCH; without it, the kernel returns ENOENT.
        Err(Errno::ENOENT) => {
            let descriptor = format!("/proc/self/fd/{}", file.as_raw_fd());
            linkat(
                AT_FDCWD,
                descriptor.as_str(),
                AT_FDCWD,
                path,
                AtFlags::AT_SYMLINK_FOLLOW,
            )
        }
        linked => linked,
    };
    linked.map_err(io::Error::from)
}

/// Creates a file with this content. Fails if `path` exists.
fn create(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(MODE)
        .open(path)?;
    let written = file.write_all(content);
    if written.is_err() {
        // DEL could never find a lease that has no owner, so remove it here. If that fails too, the
        // empty file is reclaimed once the range is full.
        let _ = fs::remove_file(path);
    }
    written
}
