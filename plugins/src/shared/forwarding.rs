//! IP forwarding on the host. The plugins never turn it back off, because other software may depend
//! on it. They do record that they enabled it, so that `heddle install --uninstall` can restore the
//! original setting.

use std::fs::OpenOptions;
use std::io::{self, Write};

use base::IpFamily;
use cni::{Result, in_place};
use ipnetwork::IpNetwork;
use netlink::sysctl;

use crate::shared::error::{ipv6_sysctl, kernel};
use crate::shared::lock;

/// Lists the sysctls that we changed from 0, one per line. Read by
/// `commands/installer/src/node.rs`.
const RECORD: &str = "/run/heddle-cni/forwarding";

/// Enables forwarding for the address families of `addresses`.
pub fn enable(addresses: &[IpNetwork]) -> Result<()> {
    for family in IpFamily::ALL {
        let is_used = addresses
            .iter()
            .any(|address| IpFamily::of(address.ip()) == family);
        if !is_used {
            continue;
        }
        let key = key(family);
        let was_disabled = sysctl::ensure(key, "1").map_err(|error| match family {
            IpFamily::Ipv4 => kernel(error),
            IpFamily::Ipv6 => ipv6_sysctl(error),
        })?;
        if was_disabled {
            // If this fails, forwarding merely stays enabled after the plugins are uninstalled.
            let _ = record(key);
        }
    }
    Ok(())
}

/// Enables forwarding only for IPv4 packets that arrive on one of our interfaces. The setting goes
/// away with the interface.
pub fn enable_from(interface: &str) -> Result<()> {
    let key = format!("net/ipv4/conf/{interface}/forwarding");
    sysctl::ensure(&key, "1").map(drop).map_err(kernel)
}

fn record(key: &str) -> io::Result<()> {
    lock::create_directory()?;
    let mut file =
        in_place::open_or_replace(RECORD.as_ref(), OpenOptions::new().append(true), 0o644)?;
    file.write_all(format!("{key}\n").as_bytes())
}

/// The sysctl that enables forwarding for an address family.
pub fn key(family: IpFamily) -> &'static str {
    family.choose("net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding")
}
