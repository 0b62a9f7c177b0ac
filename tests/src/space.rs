//! A network namespace, with or without a mount namespace, in which threads and programs run.
mod command;
mod disk;
pub(crate) mod keep;
pub(crate) mod mounts;

use std::fs::File;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex};
use std::thread;

use anyhow::Context;
use netlink::link;
use nix::sched::{CloneFlags, setns, unshare};

use crate::{Result, Trust};

pub use command::{Command, Output};
pub use disk::Disk;

/// `lo` is the first link of every network namespace.
pub(crate) const LOOPBACK: u32 = 1;

/// A network namespace and, for a virtual node, its mount namespace. Only file descriptors refer to
/// them, so the kernel removes them with the last clone and the last process inside.
#[derive(Clone, Debug)]
pub struct Space {
    name: Arc<str>,
    net: Arc<File>,
    mnt: Option<Arc<File>>,
    trust: Arc<Mutex<Trust>>,
}

impl Space {
    /// A new network namespace with `lo` up; files are the host's. Equals `unshare -n`.
    pub fn bare(name: &str) -> Result<Space> {
        let net = thread::scope(|s| {
            spawn(s, name, || {
                unshare(CloneFlags::CLONE_NEWNET)
                    .context("cannot create a network namespace (requires root)")?;
                open_current("net")
            })
        })?;
        let space = Space {
            name: name.into(),
            net: Arc::new(net),
            mnt: None,
            trust: Arc::default(),
        };
        space.set_loopback_up()?;
        keep::register(&space);
        Ok(space)
    }

    /// A new network namespace with `lo` up, and a mount namespace in which writes to `/run`,
    /// `/sys`, `/etc`, `/opt`, `/var/lib` and `/var/log` do not reach the host.
    pub fn private(name: &str) -> Result<Space> {
        Space::on_disk(name, &Disk::new()?)
    }

    /// The same with the files that earlier nodes wrote to `disk`.
    pub(crate) fn on_disk(name: &str, disk: &Disk) -> Result<Space> {
        let (net, mnt) = thread::scope(|s| {
            spawn(s, name, || -> Result<_> {
                disk.enter()?;
                unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)
                    .context("cannot create network and mount namespaces (requires root)")?;
                mounts::make_node()?;
                Ok((open_current("net")?, open_current("mnt")?))
            })
        })?;
        let space = Space {
            name: name.into(),
            net: Arc::new(net),
            mnt: Some(Arc::new(mnt)),
            trust: Arc::default(),
        };
        space.set_loopback_up()?;
        keep::register(&space);
        Ok(space)
    }

    /// Another network namespace with the same files.
    pub(crate) fn with_net(&self, name: &str, net: File) -> Space {
        Space {
            name: name.into(),
            net: Arc::new(net),
            mnt: self.mnt.clone(),
            trust: self.trust.clone(),
        }
    }

    /// Its name in messages and of its threads.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sets the [`Trust`] for commands and daemons that are created after this call.
    pub fn set_trust(&self, trust: Trust) {
        *self.trust.lock().unwrap() = trust;
    }

    pub(crate) fn trust(&self) -> Trust {
        *self.trust.lock().unwrap()
    }

    /// The network namespace, for example as the other end of a veth pair.
    pub fn net(&self) -> &File {
        &self.net
    }

    /// The mount namespace; `None` if files are the host's.
    pub(crate) fn mount_namespace(&self) -> Option<&File> {
        self.mnt.as_deref()
    }

    /// Runs `f` on a new thread in the namespaces and returns its result; a panic continues in the
    /// caller. The current directory is `/`. Threads and processes that `f` starts are in the
    /// namespaces, too.
    pub fn run<T: Send>(&self, f: impl FnOnce() -> T + Send) -> T {
        thread::scope(|s| {
            spawn(s, &self.name, || {
                self.enter();
                f()
            })
        })
    }

    /// Runs `f` on a new thread in the namespaces without waiting for it, for example a server.
    pub fn spawn<T: Send + 'static>(
        &self,
        f: impl FnOnce() -> T + Send + 'static,
    ) -> thread::JoinHandle<T> {
        let space = self.clone();
        let named = thread::Builder::new().name(self.name.to_string());
        let run = move || {
            space.enter();
            f()
        };
        named.spawn(run).expect("the system can start a thread")
    }

    /// A program to run in the namespaces, from the caller's `PATH`.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        Command::new(self.clone(), program.as_ref())
    }

    /// Moves the calling thread to the namespaces. It must be a thread that the lab started.
    fn enter(&self) {
        if let Some(mnt) = &self.mnt {
            unshare(CloneFlags::CLONE_FS).expect("a thread can have its own root directory");
            setns(mnt, CloneFlags::CLONE_NEWNS).expect("the mount namespace can be entered");
        }
        setns(&self.net, CloneFlags::CLONE_NEWNET).expect("the network namespace can be entered");
    }

    fn set_loopback_up(&self) -> Result {
        Ok(self.netlink()?.execute(vec![link::set_up(LOOPBACK)])?)
    }
}

/// The calling thread's namespace of a kind (`/proc/self` has that of the main thread).
pub(crate) fn open_current(kind: &str) -> Result<File> {
    let path = format!("/proc/thread-self/ns/{kind}");
    File::open(&path).with_context(|| path)
}

/// Runs `f` on a scoped thread called `name` and returns its value or continues its panic.
fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope thread::Scope<'scope, '_>,
    name: &str,
    f: impl FnOnce() -> T + Send + 'scope,
) -> T {
    let named = thread::Builder::new().name(name.to_owned());
    let thread = named
        .spawn_scoped(scope, f)
        .expect("the system can start a thread");
    thread.join().unwrap_or_else(|panic| resume_unwind(panic))
}
