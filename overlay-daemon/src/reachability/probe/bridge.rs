//! Reads the pod bridge's MTU and traffic counter from sysfs, which unlike netlink does not wait
//! for the RTNL lock.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use node_api::status::FastPathState;
use tracing::debug;

/// Less than one large packet, and more than the neighbour discovery of an idle pod.
const THRESHOLD_BYTES: u64 = 1200;

#[derive(Debug)]
pub(super) struct Bridge {
    directory: PathBuf,
    received_bytes: u64,
    bypassing_packets: u64,
}

impl Bridge {
    pub(super) fn new(name: &str) -> Self {
        Self {
            directory: format!("/sys/class/net/{name}").into(),
            received_bytes: 0,
            bypassing_packets: 0,
        }
    }

    /// Returns whether pods have sent traffic since this last returned true. The bridge does not
    /// count the packets that the fast path's lease covers.
    pub(super) fn poll_traffic(&mut self, fast_path: Option<&FastPathState>) -> bool {
        let bytes = self.read("statistics/rx_bytes").unwrap_or(0);
        let packets = fast_path.map_or(0, |it| it.open_packets + it.packets_past_the_bridge);
        let has_sent = self.received_bytes.abs_diff(bytes) >= THRESHOLD_BYTES
            || packets != self.bypassing_packets;
        if has_sent {
            self.received_bytes = bytes;
            self.bypassing_packets = packets;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_that_bypass_the_bridge_are_traffic() {
        let mut bridge = Bridge::new("missing");
        let mut state = FastPathState::default();
        assert!(!bridge.poll_traffic(Some(&state)));
        state.open_packets += 1;
        assert!(bridge.poll_traffic(Some(&state)));
        assert!(!bridge.poll_traffic(Some(&state)));
        state.packets_past_the_bridge += 1;
        assert!(bridge.poll_traffic(Some(&state)));
    }
}
