//! Reads the pod bridge's MTU and traffic counter from sysfs, which unlike netlink does not wait
//! for the RTNL lock.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use tracing::debug;

/// Less than one large packet, and more than the neighbour discovery of an idle pod.
const THRESHOLD_BYTES: u64 = 1200;

#[derive(Debug)]
pub(super) struct Bridge {
    directory: PathBuf,
    received_bytes: u64,
}

impl Bridge {
    pub(super) fn new(name: &str) -> Self {
        Self {
            directory: format!("/sys/class/net/{name}").into(),
            received_bytes: 0,
        }
    }

    /// Returns whether pods have sent traffic since this last returned true. Even fast-path
    /// connections cross the bridge once a second.
    pub(super) fn poll_traffic(&mut self) -> bool {
        let bytes = self.read("statistics/rx_bytes").unwrap_or(0);
        let has_sent = self.received_bytes.abs_diff(bytes) >= THRESHOLD_BYTES;
        if has_sent {
            self.received_bytes = bytes;
        }
        has_sent
    }

    /// Whether the pods can receive a packet of `size` bytes. Pods keep their MTU for a while after
    /// that of the uplink was raised.
    pub(super) fn carries(&self, size: u64) -> bool {
        self.read("mtu").is_none_or(|mtu| size <= mtu)
    }

    /// A numeric attribute of the bridge in sysfs. `None` before the first pod, which creates the
    /// bridge, and after an error, which is logged.
    fn read(&self, attribute: &str) -> Option<u64> {
        match fs::read_to_string(self.directory.join(attribute)) {
            // The kernel always reports a number.
            Ok(text) => text.trim().parse().ok(),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                debug!(%error, attribute, "cannot read an attribute of the bridge");
                None
            }
        }
    }
}
