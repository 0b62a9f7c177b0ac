//! Checks that NetworkManager, systemd-networkd and udev do not change our interfaces.

use std::fs;
use std::path::Path;

use cni::files;
use netlink::Link;
use node_api::names::{DEVICE, DEVICES};

use super::context::Context;
use super::problem::NodeProblem;

/// NetworkManager writes a file here for each device, named after the interface index.
const NETWORK_MANAGER_DEVICES: &str = "/run/NetworkManager/devices";
/// systemd-networkd writes a file here for each link, named after the interface index.
const NETWORKD_LINKS: &str = "/run/systemd/netif/links";
/// The directories of udev's `.link` files, in order of precedence (systemd.link(5)).
const LINK_FILES: [&str; 3] = [
    "/etc/systemd/network",
    "/run/systemd/network",
    "/usr/lib/systemd/network",
];
/// The content of `addr_assign_type` for a MAC address that the kernel has generated (`NET_ADDR_RANDOM`).
const RANDOM_ADDRESS: &str = "1";

/// At most one problem for each of the three programs. The check applies to every node, so it never returns `None`.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let mut own_links = match context.route.links() {
        Ok(links) => links,
        Err(error) => return Some(vec![NodeProblem::unknown("interfaces", error)]),
    };
    let bridge = &context.config.bridge;
    own_links.retain(|link| DEVICES.contains(&link.name.as_str()) || link.name == *bridge);
    let problems = [
        network_manager(&own_links, bridge),
        networkd(&own_links),
        udev(context),
    ];
    Some(problems.into_iter().flatten().collect())
}

/// An error if NetworkManager manages one of our interfaces; a warning if it runs and is not told to leave them alone.
fn network_manager(own_links: &[Link], bridge: &str) -> Option<NodeProblem> {
    let remedy = format!(
        "printf '[keyfile]\\nunmanaged-devices=interface-name:{bridge};interface-name:{DEVICE}*;interface-name:veth*\\n' >/etc/NetworkManager/conf.d/heddle.conf && nmcli general reload"
    );
    let managed = managed_interface(
        own_links,
        Path::new(NETWORK_MANAGER_DEVICES),
        "managed=true",
    );
    if let Some(name) = managed {
        let cause = "NetworkManager manages this interface and removes its addresses and routes";
        return Some(NodeProblem::error(name, cause, remedy));
    }
    // NetworkManager has a state for a device only after it has seen the device, so its configuration is checked too.
    let is_excluded = any_line(
        "/etc/NetworkManager/NetworkManager.conf",
        &[
            "/etc/NetworkManager/conf.d",
            "/run/NetworkManager/conf.d",
            "/usr/lib/NetworkManager/conf.d",
        ],
        |line| line.starts_with("unmanaged-devices") && line.contains("heddle"),
    );
    let is_running = Path::new("/run/NetworkManager").is_dir();
    (is_running && !is_excluded).then(|| {
        let cause = "it is running and may remove addresses and routes of our interfaces";
        NodeProblem::warning("NetworkManager", cause, remedy)
    })
}

/// An error if systemd-networkd manages one of our interfaces; a warning if it removes the routes of other programs.
fn networkd(own_links: &[Link]) -> Option<NodeProblem> {
    if !Path::new(NETWORKD_LINKS).is_dir() {
        return None;
    }
    // The states of managed interfaces are `configuring` and `configured` (networkctl(1)).
    let managed = managed_interface(own_links, Path::new(NETWORKD_LINKS), "ADMIN_STATE=config");
    if let Some(name) = managed {
        let remedy = format!(
            "printf '[Match]\\nName={name}\\n[Link]\\nUnmanaged=yes\\n' >/etc/systemd/network/05-heddle.network && networkctl reload"
        );
        let cause = "systemd-networkd manages this interface and removes its addresses and routes";
        return Some(NodeProblem::error(name, cause, remedy));
    }
    let keeps_foreign_routes = any_line(
        "/etc/systemd/networkd.conf",
        &[
            "/etc/systemd/networkd.conf.d",
            "/run/systemd/networkd.conf.d",
            "/usr/lib/systemd/networkd.conf.d",
        ],
        |line| {
            line.replace(' ', "")
                .eq_ignore_ascii_case("ManageForeignRoutes=no")
        },
    );
    (!keeps_foreign_routes).then(|| {
        NodeProblem::warning(
            "systemd-networkd",
            "it removes routes of other programs whenever it restarts",
            "mkdir -p /etc/systemd/networkd.conf.d && printf '[Network]\\nManageForeignRoutes=no\\n' >/etc/systemd/networkd.conf.d/heddle.conf && systemctl restart systemd-networkd",
        )
    })
}

/// Reports a VXLAN device whose MAC address udev may replace.
///
/// `MACAddressPolicy=` applies only to addresses that the kernel generated (`addr_assign_type` 1). The daemon creates the device
/// with a fixed address, so a device with a generated one was created by another program.
fn udev(context: &Context) -> Option<NodeProblem> {
    let device = DEVICES
        .into_iter()
        .find(|device| has_generated_mac(device))?;
    let policy = LINK_FILES
        .iter()
        .map(|directory| Path::new(directory).join("99-default.link"))
        .find(|file| has_persistent_mac_policy(file))?;
    Some(NodeProblem::error(
        device,
        format!(
            "udev may change the MAC address, because of {}; then peers send to the previous one",
            policy.display()
        ),
        format!(
            "ip link delete {device}: the daemon creates it again, with the MAC address of {}",
            context.config.node_name
        ),
    ))
}

fn has_generated_mac(device: &str) -> bool {
    // Everyone may read this file, so an error means that the device does not exist.
    let kind = fs::read_to_string(format!("/sys/class/net/{device}/addr_assign_type"));
    kind.is_ok_and(|kind| kind.trim() == RANDOM_ADDRESS)
}

fn has_persistent_mac_policy(link_file: &Path) -> bool {
    // Usually only one of the directories has the file.
    let Ok(text) = files::read_text(link_file) else {
        return false;
    };
    text.lines()
        .any(|line| line.starts_with("MACAddressPolicy=persistent"))
}

/// The name of the first link whose file in a manager's `directory` has a line with this prefix.
fn managed_interface(links: &[Link], directory: &Path, prefix: &str) -> Option<String> {
    for link in links {
        // The file is missing if the manager does not run, or has not seen the link.
        let Ok(state) = fs::read_to_string(directory.join(link.index.to_string())) else {
            continue;
        };
        if state.lines().any(|line| line.starts_with(prefix)) {
            return Some(link.name.clone());
        }
    }
    None
}

/// Whether a line of the configuration file `main`, or of a file in its drop-in directories, matches.
///
/// Most of these paths do not exist, so what cannot be read is skipped. That hides no problem: the callers warn unless
/// a line matches.
fn any_line(main: &str, directories: &[&str], matches: impl Fn(&str) -> bool) -> bool {
    let mut paths = Vec::new();
    for directory in directories {
        if let Ok(entries) = fs::read_dir(directory) {
            paths.extend(entries.filter_map(Result::ok).map(|entry| entry.path()));
        }
    }
    paths.push(main.into());
    paths
        .iter()
        .filter_map(|path| files::read_text(path).ok())
        .any(|text| text.lines().map(str::trim).any(&matches))
}
