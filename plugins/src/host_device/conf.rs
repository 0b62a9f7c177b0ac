//! The configuration of the host-device plugin.

use cni::{Call, Dns, Error, Result};
use netlink::Mac;
use netlink::device::Device;
use serde::Deserialize;

use crate::shared::keys::RawDns;

/// Drivers that give a program direct access to the device (DPDK). Such a device has no network
/// interface.
const USERSPACE_DRIVERS: [&str; 3] = ["vfio-pci", "uio_pci_generic", "igb_uio"];

#[derive(Debug)]
pub struct HostDeviceConf {
    pub device: DeviceSelector,
    /// Give the pod the addresses, routes and rules that the device has on the host.
    pub use_interface_network: bool,
    /// DNS settings that override the IPAM plugin's.
    pub dns: Option<Dns>,
}

/// How the configuration identifies the device.
#[derive(Debug)]
pub enum DeviceSelector {
    Name(String),
    Mac(Mac),
    /// The device's directory in `/sys`, and the configured value that selected it (for messages).
    Sysfs(Device, String),
    /// A PCI device with a userspace driver: there is no network interface to move.
    Userspace,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Raw {
    device: String,
    hwaddr: String,
    kernelpath: String,
    #[serde(rename = "pciBusID")]
    pci_bus_id: String,
    #[serde(rename = "useInterfaceNetwork")]
    use_interface_network: bool,
    dns: Option<RawDns>,
    #[serde(rename = "runtimeConfig")]
    runtime_config: RawRuntimeConfig,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RawRuntimeConfig {
    #[serde(rename = "deviceID")]
    device_id: String,
}

impl HostDeviceConf {
    /// Reads and validates the configuration.
    ///
    /// # Errors
    /// Code 7 if no device is specified, or if it does not exist.
    pub fn from_call(call: &Call) -> Result<Self> {
        let mut raw: Raw = call.conf.parse()?;
        let use_interface_network = raw.use_interface_network;
        let dns = raw.dns.take().and_then(RawDns::replacement);
        let device = select_device(raw)?;
        if use_interface_network && matches!(device, DeviceSelector::Userspace) {
            return Err(Error::invalid_config(
                "\"useInterfaceNetwork\" is not supported for a device with a userspace driver, which has no addresses: remove it",
            ));
        }
        Ok(Self {
            device,
            use_interface_network,
            dns,
        })
    }
}

/// Selects the device by the first key that is set, in the same order as the reference plugin.
/// `deviceID` overrides `pciBusID`.
fn select_device(raw: Raw) -> Result<DeviceSelector> {
    let device_id = raw.runtime_config.device_id;
    let auxiliary = Device::auxiliary(&device_id);
    if !device_id.is_empty() && auxiliary.is_none() && Device::pci(&device_id).is_none() {
        return Err(Error::invalid_config(format!(
            "runtimeConfig.deviceID: there is no device {device_id:?} in /sys/bus/pci/devices or /sys/bus/auxiliary/devices"
        )));
    }
    if raw.device == "lo" {
        return Err(Error::invalid_config(
            "\"device\": \"lo\" cannot be moved to a pod: choose another device",
        ));
    }
    if !raw.device.is_empty() {
        return Ok(DeviceSelector::Name(raw.device));
    }
    if !raw.hwaddr.is_empty() {
        return raw.hwaddr.parse().map(DeviceSelector::Mac).map_err(|_| {
            Error::invalid_config(format!(
                "\"hwaddr\": {:?} is not a MAC address such as \"0a:58:0a:16:00:05\"",
                raw.hwaddr
            ))
        });
    }
    if !raw.kernelpath.is_empty() {
        return match Device::at(&raw.kernelpath) {
            Some(device) => Ok(DeviceSelector::Sysfs(device, raw.kernelpath)),
            None => Err(Error::invalid_config(format!(
                "\"kernelpath\": {:?} is not a device: write a directory below /sys/devices",
                raw.kernelpath
            ))),
        };
    }
    if let Some(device) = auxiliary {
        return Ok(DeviceSelector::Sysfs(device, device_id));
    }
    let pci_address = if device_id.is_empty() {
        raw.pci_bus_id
    } else {
        device_id
    };
    if pci_address.is_empty() {
        return Err(Error::invalid_config(
            "no device is specified: write one of \"device\", \"hwaddr\", \"kernelpath\" and \"pciBusID\"",
        ));
    }
    let Some(device) = Device::pci(&pci_address) else {
        return Err(Error::invalid_config(format!(
            "\"pciBusID\": there is no device {pci_address:?} in /sys/bus/pci/devices"
        )));
    };
    match device.driver() {
        Some(driver) if USERSPACE_DRIVERS.contains(&driver.as_str()) => {
            Ok(DeviceSelector::Userspace)
        }
        _ => Ok(DeviceSelector::Sysfs(device, pci_address)),
    }
}
