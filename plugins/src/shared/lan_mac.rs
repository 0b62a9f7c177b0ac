//! Chooses the MAC for a pod that may share a LAN with pods on other hosts.

use std::fs;
use std::path::Path;

use cni::files::{self, Durability};
use cni::{Call, identity};
use netlink::Mac;

use crate::shared::ipam::Ipam;

/// A directory with one file for each link that has no permanent MAC. The file holds the first MAC
/// seen on the link, and a digest of the machine's ids.
const FIRST_MACS: &str = "/var/lib/cni/heddle-parents";

/// Derives the pod's MAC from the attachment. `link` is the host's link to the LAN, and `host_mac`
/// is that link's MAC.
///
/// A container ID that is based on a name can recur on another host, so for such IDs we mix in
/// `host_mac`. We don't do this for a pod that may use DHCP, through either the IPAM plugin or its
/// own client, because the DHCP server may have a reservation for the pod's MAC.
pub fn derive(call: &Call, ipam: Option<&Ipam>, link: &str, host_mac: Option<Mac>) -> Mac {
    let may_repeat = !is_random_id(&call.attachment.container_id);
    let may_use_dhcp = ipam.is_none_or(Ipam::needs_interface);
    let end = match host_mac {
        Some(host_mac) if may_repeat && !may_use_dhcp => {
            format!("container on {}", lasting_mac(link, host_mac))
        }
        _ => "container".to_owned(),
    };
    Mac::from(identity::mac(&call.attachment, &end))
}

/// Returns a MAC that identifies the link across reboots. This is the link's permanent MAC if it
/// has one. Otherwise the link may get a random MAC at each boot, so we use the first one that we
/// saw.
fn lasting_mac(link: &str, current: Mac) -> String {
    let current = current.to_string();
    let read = |path: &Path| {
        fs::read_to_string(path)
            .unwrap_or_default()
            .trim()
            .to_owned()
    };
    // An `addr_assign_type` of 0 is `NET_ADDR_PERM`. `/sys` may belong to another network
    // namespace, so compare the address too, to be sure that it shows the same link.
    let device = Path::new("/sys/class/net").join(link);
    if read(&device.join("address")) == current && read(&device.join("addr_assign_type")) == "0" {
        return current;
    }
    // Tie the stored MAC to this machine's ids, so that a clone of the disk doesn't reuse it.
    let ids = ["/etc/machine-id", "/sys/class/dmi/id/product_uuid"].map(|it| read(Path::new(it)));
    if ids.concat().is_empty() {
        return current;
    }
    let machine = format!(" on {}", identity::digest(&ids.concat(), 16));
    let file = Path::new(FIRST_MACS).join(link);
    if let Some(first) = read(&file).strip_suffix(&machine) {
        return first.to_owned();
    }
    let content = format!("{current}{machine}");
    let written = fs::create_dir_all(FIRST_MACS)
        .and_then(|()| files::replace(&file, content.as_bytes(), 0o644, Durability::Fsync));
    if let Err(error) = written {
        cni::warn(format_args!(
            "the pod's MAC may change at the next boot: cannot write {}: {error}",
            file.display()
        ));
    }
    current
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
