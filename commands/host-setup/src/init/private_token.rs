//! Warns if a token contains only private addresses, because hosts in other networks then can't use
//! it to join. Clouds are detected from local files, without querying a metadata service.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use overlay_daemon::commands::is_private;

use crate::verbosity::Verbosity;

/// The sysfs directory with the firmware's DMI data.
const FIRMWARE: &str = "/sys/class/dmi/id";
/// Clouds whose servers often have only a private address. Each entry has the cloud's name, a file
/// in [`FIRMWARE`], and the text in that file that identifies the cloud. Azure uses the same asset
/// tag on all of its machines.
const CLOUDS: [(&str, &str, &str); 10] = [
    ("AWS", "sys_vendor", "Amazon EC2"),
    ("AWS", "bios_version", "amazon"),
    ("Google Cloud", "product_name", "Google Compute Engine"),
    (
        "Azure",
        "chassis_asset_tag",
        "7783-7084-3265-9085-8269-3286-77",
    ),
    ("Oracle Cloud", "chassis_asset_tag", "OracleCloud.com"),
    ("Alibaba Cloud", "sys_vendor", "Alibaba Cloud"),
    ("Tencent Cloud", "sys_vendor", "Tencent Cloud"),
    ("Huawei Cloud", "chassis_asset_tag", "HUAWEICLOUD"),
    ("Scaleway", "sys_vendor", "Scaleway"),
    ("OpenStack", "product_name", "OpenStack"),
];
/// The cloud that cloud-init has detected.
const CLOUD_ID: &str = "/run/cloud-init/cloud-id";
/// The [`CLOUD_ID`] values that mean the machine isn't in a cloud.
const LOCAL_IDS: [&str; 8] = [
    "", "none", "unknown", "nocloud", "lxd", "maas", "vmware", "wsl",
];

/// The advice for a node that has these underlay addresses and no `public_address`. `None` if any
/// address is public.
pub fn advice(endpoints: &[IpAddr], verbosity: Verbosity) -> Option<String> {
    let address = endpoints.first()?;
    if !endpoints.iter().all(|ip| is_private(*ip)) {
        return None;
    }
    let fact = format!("the token has only the private address {address}");
    let remedy = "  For hosts in other networks, pass --public-address to `heddle init`, or run
  `heddle config set --force public_address ADDRESS` and `heddle token create`.";
    Some(match cloud() {
        Some(cloud) => format!(
            "warning: {fact}\n  This is a cloud server ({cloud}), so only its own network can join.\n{remedy}"
        ),
        None if verbosity.verbose => format!("note: {fact}\n{remedy}"),
        None => format!("note: {fact} (see --verbose)"),
    })
}

/// The name of the cloud in which this machine runs, according to its firmware or to cloud-init.
fn cloud() -> Option<String> {
    // Treat a missing or unreadable file as empty, which matches no cloud.
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    for (cloud, file, signature) in CLOUDS {
        let content = read(&Path::new(FIRMWARE).join(file));
        if content.contains(signature) {
            return Some(cloud.to_owned());
        }
    }
    let id = read(Path::new(CLOUD_ID));
    let id = id.trim();
    if LOCAL_IDS.contains(&id) {
        return None;
    }
    Some(id.escape_debug().to_string())
}
