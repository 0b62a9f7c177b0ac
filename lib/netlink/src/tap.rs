//! TAP devices, through which programs such as virtual machines send and receive frames. They are
//! created with `/dev/net/tun`, because netlink cannot create them.

mod owner;

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use nix::errno::Errno;
use tun_rs::{DeviceBuilder, Layer};

use crate::error::{Error, Result};

/// Device file that creates TUN and TAP devices.
const TUN_FILE: &str = "/dev/net/tun";
/// A file that exists if SELinux is enabled.
const SELINUX: &str = "/sys/fs/selinux/enforce";
/// The SELinux label of the calling thread.
const LABEL: &str = "/proc/thread-self/attr/current";

/// Whether the kernel has TAP devices. Opening the device file loads the module, which a netlink
/// request does not.
///
/// # Errors
/// If the device file exists and has a driver, but cannot be opened.
pub fn is_supported() -> Result<bool> {
    match fs::File::open(TUN_FILE) {
        Ok(_) => Ok(true),
        Err(source) => match source.raw_os_error().map(Errno::from_raw) {
            Some(Errno::ENOENT | Errno::ENODEV) => Ok(false),
            _ => Err(Error::io(format!("open {TUN_FILE}"))(source)),
        },
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Tap<'a> {
    /// Must be unused: the kernel would return an existing TAP device of that name.
    pub name: &'a str,
    /// Allow several queues (`IFF_MULTI_QUEUE`).
    pub multi_queue: bool,
    /// SELinux label of the device; ignored if SELinux is disabled.
    pub label: Option<&'a str>,
    /// User id that may use the device without `CAP_NET_ADMIN`.
    pub owner: Option<u32>,
    /// Group id whose members may use the device.
    pub group: Option<u32>,
}

impl Tap<'_> {
    /// Creates the device in the network namespace of the calling thread. The device is down and
    /// persistent. Without owner and group, any process that may open `/dev/net/tun` can use it.
    /// Equivalent to `ip tuntap add NAME mode tap [user UID] [group GID] [multi_queue]`.
    ///
    /// # Errors
    /// [`Error::is_already_exists`] if a link has this name; [`Error::is_not_found`] if the kernel
    /// has no TAP devices.
    pub fn create(&self) -> Result<()> {
        match self.label {
            Some(label) if Path::new(SELINUX).exists() => {
                with_label(label, || self.create_with_current_label())?
            }
            _ => self.create_with_current_label(),
        }
    }

    /// Creates the device with the SELinux label of the calling thread, and converts the errors.
    fn create_with_current_label(&self) -> Result<()> {
        self.open_and_persist()
            .map_err(|source| match source.raw_os_error().map(Errno::from_raw) {
                // Another program uses the device, or it is a link of another kind
                // (drivers/net/tun.c, `tun_set_iff`).
                Some(Errno::EBUSY | Errno::EINVAL) => Error::Kernel {
                    verb: "create",
                    object: format!("tap {}", self.name),
                    errno: Errno::EEXIST,
                    text: None,
                },
                _ => Error::io(format!("create tap {} by {TUN_FILE}", self.name))(source),
            })
    }

    /// Creates the device, leaving it down, and sets its owners. It is made persistent last, so
    /// that after an error the kernel deletes it when the descriptor is closed.
    fn open_and_persist(&self) -> io::Result<()> {
        // Fail if the device file is missing; otherwise `tun-rs` would create it.
        fs::metadata(TUN_FILE)?;
        let tap = DeviceBuilder::new()
            .name(self.name)
            .layer(Layer::L2)
            .multi_queue(self.multi_queue)
            .inherit_enable_state()
            .build_sync()?;
        if let Some(id) = self.owner {
            owner::set_user(tap.as_fd(), id)?;
        }
        if let Some(id) = self.group {
            owner::set_group(tap.as_fd(), id)?;
        }
        tap.persist()
    }
}

/// Runs a function with another SELinux label, then restores the previous one.
fn with_label<T>(label: &str, run: impl FnOnce() -> T) -> Result<T> {
    let failed = || Error::io(format!("take on the SELinux label {label:?}"));
    let own = fs::read_to_string(LABEL).map_err(failed())?;
    fs::write(LABEL, label).map_err(failed())?;
    let outcome = run();
    fs::write(LABEL, own.trim_end_matches('\0')).map_err(failed())?;
    Ok(outcome)
}
