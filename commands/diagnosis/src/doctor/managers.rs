//! Checks that NetworkManager, systemd-networkd and udev do not change our interfaces.

use std::fs;
use std::path::Path;

use cni::files;
use itertools::Itertools;
use netlink::Link;
use node_api::names::{DEVICE, DEVICES, IDLE_DNS_LINKS};

use super::context::Context;
use super::problem::NodeProblem;

/// NetworkManager writes a file here for each device, named after the interface index.
const NETWORK_MANAGER_DEVICES: &str = "/run/NetworkManager/devices";
/// The profiles that NetworkManager has generated.
const NETWORK_MANAGER_PROFILES: &str = "/run/NetworkManager/system-connections";
/// systemd-networkd writes a file here for each link, named after the interface index.
const NETWORKD_LINKS: &str = "/run/systemd/netif/links";
/// The directories of udev's `.link` files, in order of precedence (systemd.link(5)).
const LINK_FILES: [&str; 3] = [
    "/etc/systemd/network",
    "/run/systemd/network",
    "/usr/lib/systemd/network",
];
/// The value of `addr_assign_type` for a kernel-generated MAC address (`NET_ADDR_RANDOM`).
const RANDOM_ADDRESS: &str = "1";

/// At most one problem for each of the three programs. The check applies to every node, so it never
/// returns `None`.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let mut own_links = match context.route.links() {
        Ok(links) => links,
        Err(error) => return Some(vec![NodeProblem::unknown("interfaces", error)]),
    };
    let bridge = &context.config.bridge;
    let names = [DEVICES, IDLE_DNS_LINKS].concat();
    own_links.retain(|link| names.contains(&link.name.as_str()) || link.name == *bridge);
    let problems = [
        network_manager(&own_links, bridge),
        networkd(&own_links),
        udev(context),
    ];
    Some(problems.into_iter().flatten().collect())
}

/// An error if NetworkManager manages one of our interfaces.
fn network_manager(own_links: &[Link], bridge: &str) -> Option<NodeProblem> {
    let remedy = format!(
        "printf '[keyfile]\\nunmanaged-devices=interface-name:{bridge};interface-name:{DEVICE}*;interface-name:veth*\\n' >/etc/NetworkManager/conf.d/heddle.conf && nmcli general reload"
    );
    let mut links = own_links.to_vec();
    links.retain(|link| !is_external(link));
    let name = managed_interface(&links, Path::new(NETWORK_MANAGER_DEVICES), "managed=true")?;
    let cause = "NetworkManager manages this interface and removes its addresses and routes";
    Some(NodeProblem::error(name, cause, remedy))
}

/// Whether NetworkManager only observes a link, which `nmcli` calls "connected (externally)".
fn is_external(link: &Link) -> bool {
    let Ok(profiles) = fs::read_dir(NETWORK_MANAGER_PROFILES) else {
        return false;
    };
    let name = format!("interface-name={}", link.name);
    let mut texts = profiles
        .flatten()
        .flat_map(|file| files::read_text(&file.path()));
    texts.any(|text| {
        text.lines().contains(&name.as_str()) && text.lines().contains(&"external=true")
    })
}

/// Returns an error if systemd-networkd manages one of our interfaces, or a warning if it removes
/// other programs' routes.
fn networkd(own_links: &[Link]) -> Option<NodeProblem> {
    // The directory exists on every systemd host, so check that it has entries.
    if !fs::read_dir(NETWORKD_LINKS).is_ok_and(|mut links| links.next().is_some()) {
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
    (!keeps_foreign_routes()).then(|| {
        NodeProblem::warning(
            "systemd-networkd",
            "it removes routes of other programs whenever it restarts",
            "mkdir -p /etc/systemd/networkd.conf.d && printf '[Network]\\nManageForeignRoutes=no\\n' >/etc/systemd/networkd.conf.d/heddle.conf && systemctl restart systemd-networkd",
        )
    })
}

/// Reports a VXLAN device whose MAC address udev may replace.
///
/// `MACAddressPolicy=` applies only to addresses that the kernel generated (`addr_assign_type` 1).
/// The daemon creates the device with a fixed address, so a device with a generated one was created
/// by another program.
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
    // This file is world-readable, so an error means that the device does not exist.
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
    let is_managed = |link: &&Link| {
        // The file is missing if the manager isn't running or hasn't seen the link.
        let state = fs::read_to_string(directory.join(link.index.to_string()));
        state.is_ok_and(|state| state.lines().any(|line| line.starts_with(prefix)))
    };
    links.iter().find(is_managed).map(|link| link.name.clone())
}

/// Whether systemd-networkd's configuration sets `ManageForeignRoutes=no`.
///
/// Most of these paths don't exist, so unreadable files are skipped. This cannot hide a problem,
/// because the caller warns unless a line matches.
fn keeps_foreign_routes() -> bool {
    let is_setting = |line: &str| {
        let line = line.trim().replace(' ', "");
        line.eq_ignore_ascii_case("ManageForeignRoutes=no")
    };
    ["/etc", "/run", "/usr/lib"]
        .into_iter()
        .filter_map(|root| fs::read_dir(format!("{root}/systemd/networkd.conf.d")).ok())
        .flat_map(|entries| entries.flatten().map(|entry| entry.path()))
        .chain(["/etc/systemd/networkd.conf".into()])
        .filter_map(|path| files::read_text(&path).ok())
        .any(|text| text.lines().any(is_setting))
}
