//! Opens and compares network namespaces, and runs code in them.

mod listing;

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::{fs, thread};

use netlink_packet_core::Parseable;
use netlink_packet_route::nsid::{NsidAttribute, NsidMessage};
use nix::errno::Errno;
use nix::libc::RTM_GETNSID;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{FsType, fstatfs};
use nix::unistd::{getpid, gettid};

pub use self::listing::all;
use crate::error::{Error, Result};
use crate::request::emit;
use crate::socket::Socket;

/// File system type of namespace files (`NSFS_MAGIC`, include/uapi/linux/magic.h).
const NSFS_MAGIC: FsType = FsType(0x6e73_6673);

/// An open network namespace. Holding this value keeps the namespace alive.
#[derive(Debug)]
pub struct Netns(File);

impl Netns {
    /// Opens the namespace at a path such as `/run/netns/x` or `/proc/42/ns/net`.
    ///
    /// # Errors
    /// [`Error::NotNetns`] if the path does not exist or is another kind of file. After a reboot,
    /// the mount point of a namespace is an empty regular file.
    pub fn open(path: &Path) -> Result<Self> {
        let not_netns = |why| Error::NotNetns {
            path: path.to_owned(),
            why,
        };
        // Without O_NONBLOCK, opening a FIFO blocks until another process opens it for writing.
        let open = File::options()
            .read(true)
            .custom_flags(nix::libc::O_NONBLOCK)
            .open(path);
        let file = open.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => not_netns("there is no such file"),
            io::ErrorKind::NotADirectory => not_netns("a part of the path is not a directory"),
            _ => Error::io(format!("open {}", path.display()))(error),
        })?;
        let stat = fstatfs(&file)
            .map_err(|errno| Error::io(format!("look at {}", path.display()))(errno.into()))?;
        match stat.filesystem_type() {
            NSFS_MAGIC => Ok(Self(file)),
            _ => Err(not_netns("it is a file of another kind")),
        }
    }

    /// Creates a namespace at `path`, and its parent directory. Equivalent to `ip netns add`;
    /// reverted by [`Netns::remove`].
    ///
    /// # Errors
    /// Without `CAP_SYS_ADMIN`, or if `path` exists.
    pub fn create(path: &Path) -> Result<Self> {
        let failed_to = |action: &str| Error::io(format!("{action} {}", path.display()));
        let directory = path.parent().unwrap_or(Path::new("/"));
        fs::create_dir_all(directory).map_err(failed_to("make the directory of"))?;
        File::create_new(path).map_err(failed_to("make"))?;
        // A separate thread enters the new namespace, so that the calling thread keeps its own.
        let mounted = thread::scope(|scope| {
            let thread = scope.spawn(|| enter_and_mount_new_namespace(path));
            // If the thread panicked, it has already printed a message.
            thread.join().unwrap_or(Err(Errno::EINTR))
        });
        if let Err(errno) = mounted {
            // Report the original error. A leftover empty file won't be mistaken for a namespace.
            let _ = fs::remove_file(path);
            return Err(failed_to("make a network namespace at")(errno.into()));
        }
        Self::open(path)
    }

    /// Unmounts and removes `path`. The kernel deletes the namespace when no process uses it. It is
    /// not an error if `path` does not exist. Equivalent to `ip netns delete`.
    ///
    /// # Errors
    /// If `path` cannot be unmounted or removed.
    pub fn remove(path: &Path) -> Result<()> {
        let failed = || Error::io(format!("remove {}", path.display()));
        match umount2(path, MntFlags::MNT_DETACH) {
            // `EINVAL`: nothing is mounted there.
            Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
            Err(errno) => return Err(failed()(errno.into())),
        }
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed()(error)),
            _ => Ok(()),
        }
    }

    /// Opens the namespace of the calling thread.
    ///
    /// # Errors
    /// If `/proc` is not mounted.
    pub fn current() -> Result<Self> {
        thread_local! {
            // Caching is safe across `fork`: the surviving thread becomes a main thread, for which
            // both paths work.
            static IS_MAIN_THREAD: bool = gettid() == getpid();
        }
        // For the main thread, `/proc/self` is cheaper than `/proc/thread-self`: the kernel creates
        // each directory of the path on access.
        let path = if IS_MAIN_THREAD.with(|is_main| *is_main) {
            "/proc/self/ns/net"
        } else {
            "/proc/thread-self/ns/net"
        };
        File::open(path)
            .map(Self)
            .map_err(Error::io(format!("open {path}")))
    }

    pub fn is_same(&self, other: &Self) -> Result<bool> {
        Ok(self.device_and_inode()? == other.device_and_inode()?)
    }

    /// The two numbers that identify a namespace (namespaces(7)).
    fn device_and_inode(&self) -> Result<(u64, u64)> {
        match self.0.metadata() {
            Ok(metadata) => Ok((metadata.dev(), metadata.ino())),
            Err(error) => Err(Error::io("compare network namespaces")(error)),
        }
    }

    /// Runs `inside` with the calling thread in this namespace, then switches back, even after a
    /// panic. If switching back fails, the process aborts, because the thread would otherwise apply
    /// changes meant for the host to the pod.
    ///
    /// # Errors
    /// If the namespace cannot be entered: `EPERM` without `CAP_SYS_ADMIN`, `EINVAL` if it is not a
    /// network namespace.
    pub fn run<T>(&self, inside: impl FnOnce() -> T) -> Result<T> {
        let previous = Self::current()?;
        setns(&self.0, CloneFlags::CLONE_NEWNET)
            .map_err(|errno| Error::io("enter the network namespace")(errno.into()))?;
        // Only create the guard after entering the namespace: without CAP_SYS_ADMIN, switching back
        // would fail too.
        let return_guard = ReturnGuard(&previous);
        let outcome = inside();
        drop(return_guard);
        Ok(outcome)
    }
}

/// Moves the calling thread to a new network namespace, and bind-mounts the namespace on `path`.
fn enter_and_mount_new_namespace(path: &Path) -> nix::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    let file_system: Option<&str> = None;
    let options: Option<&str> = None;
    mount(
        Some("/proc/thread-self/ns/net"),
        path,
        file_system,
        MsFlags::MS_BIND,
        options,
    )
}

/// The id of `netns` in the socket's namespace; `None` if it has none there.
pub(crate) fn id(socket: &mut Socket, netns: &Netns) -> Result<Option<i32>> {
    let mut message = NsidMessage::default();
    let fd = netns.as_fd().as_raw_fd().cast_unsigned();
    message.attributes.push(NsidAttribute::Fd(fd));
    let object = || "id of a network namespace".to_owned();
    let id = socket.get(RTM_GETNSID, &emit(&message), object, |payload| {
        let reply = NsidMessage::parse(payload).map_err(Error::decode("a namespace id"))?;
        Ok(reply
            .attributes
            .iter()
            .find_map(|attribute| match attribute {
                // A namespace without an id has -1 (`NETNSA_NSID_NOT_ASSIGNED`).
                NsidAttribute::Id(id) if *id >= 0 => Some(*id),
                _ => None,
            }))
    })?;
    Ok(id.flatten())
}

impl AsFd for Netns {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl From<File> for Netns {
    /// Wraps an open file from `/proc/PID/ns`.
    fn from(file: File) -> Self {
        Self(file)
    }
}

/// Returns the calling thread to this namespace when dropped.
struct ReturnGuard<'a>(&'a Netns);

impl Drop for ReturnGuard<'_> {
    fn drop(&mut self) {
        let returned = setns(self.0, CloneFlags::CLONE_NEWNET);
        if returned.is_err() {
            // Otherwise the thread would apply changes meant for the host to the pod.
            std::process::abort();
        }
    }
}
