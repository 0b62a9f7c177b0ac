//! Hardware devices in `/sys`: their network interfaces and drivers. `/sys` shows the interfaces of
//! the network namespace in which it was mounted.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};

/// A device, identified by its directory in `/sys`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device(PathBuf);

impl Device {
    /// The PCI device with an address such as `0000:00:1f.6`; `None` if it does not exist.
    /// Equivalent to `ls /sys/bus/pci/devices`.
    pub fn pci(address: &str) -> Option<Self> {
        Self::on_bus("pci", address)
    }

    /// The auxiliary bus device with a name such as `mlx5_core.sf.4`; `None` if it does not exist.
    /// Equivalent to `ls /sys/bus/auxiliary/devices`.
    pub fn auxiliary(name: &str) -> Option<Self> {
        Self::on_bus("auxiliary", name)
    }

    /// The device with a path below `/sys/devices`; `None` if it does not exist or if the path
    /// leads out of that directory.
    pub fn at(path: &str) -> Option<Self> {
        // Treat an unresolvable path as a missing device, which the caller reports.
        let path = fs::canonicalize(path).ok()?;
        (path.starts_with("/sys/devices") && path.is_dir()).then_some(Self(path))
    }

    /// The device with this name on a bus; `None` if it does not exist.
    fn on_bus(bus: &str, name: &str) -> Option<Self> {
        // A name with a slash could lead to another directory.
        let path = Path::new("/sys/bus").join(bus).join("devices").join(name);
        (!name.is_empty() && !name.contains('/') && path.is_dir()).then_some(Self(path))
    }

    /// The name of the device's driver; `None` without a driver. Equivalent to
    /// `readlink DEVICE/driver`.
    pub fn driver(&self) -> Option<String> {
        // Anyone may read this symbolic link, so an error means that it does not exist.
        let driver = fs::read_link(self.0.join("driver")).ok()?;
        Some(driver.file_name()?.to_string_lossy().into_owned())
    }

    /// The names of the device's network interfaces, including any under its virtio device.
    /// Equivalent to `ls DEVICE/net DEVICE/virtio*/net`.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn links(&self) -> Result<Vec<String>> {
        let mut links = file_names(&self.0.join("net"))?;
        for name in file_names(&self.0)? {
            if name.starts_with("virtio") {
                links.extend(file_names(&self.0.join(name).join("net"))?);
            }
        }
        links.sort_unstable();
        Ok(links)
    }
}

/// The names in a directory; none if it does not exist.
fn file_names(dir: &Path) -> Result<Vec<String>> {
    let failed = || Error::io(format!("read {}", dir.display()));
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed())?,
    };
    let name = |entry: io::Result<fs::DirEntry>| {
        let entry = entry.map_err(failed())?;
        Ok(entry.file_name().to_string_lossy().into_owned())
    };
    entries.map(name).collect()
}
