//! Chooses the MAC for a pod that may share a LAN with pods on other hosts.

use cni::{Call, identity};
use netlink::Mac;

use crate::shared::ipam::Ipam;

/// Derives the MAC from the attachment. `host_mac` belongs to the link that leads to the LAN.
///
/// A container ID that is based on a name can recur on another host, so for such IDs we mix in
/// `host_mac`. The exception is a pod that may use DHCP, through the IPAM plugin or its own client,
/// because a reservation on the DHCP server depends on its MAC.
pub fn derive(call: &Call, ipam: Option<&Ipam>, host_mac: Option<Mac>) -> Mac {
    let may_repeat = !is_random_id(&call.attachment.container_id);
    let may_use_dhcp = ipam.is_none_or(Ipam::needs_interface);
    let end = match host_mac {
        Some(host_mac) if may_repeat && !may_use_dhcp => format!("container on {host_mac}"),
        _ => "container".to_owned(),
    };
    Mac::from(identity::mac(&call.attachment, &end))
}

/// Whether a container ID is a UUID or at least 128 bits of hex, like the IDs that podman, nerdctl,
/// Nomad and the Kubernetes runtimes generate.
fn is_random_id(id: &str) -> bool {
    let digits = id.replace('-', "");
    digits.len() >= 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_ids_are_distinguished_from_names() {
        assert!(is_random_id(&"3f".repeat(32)));
        assert!(is_random_id("5456bd7a-9fc0-c0dd-6131-cbee77f57577"));
        for name in ["db", "cnitool-82e215debf7df4651d36", &"web".repeat(20)] {
            assert!(!is_random_id(name), "{name}");
        }
    }
}
