//! NetworkManager, systemd-networkd and udev do not change our interfaces.

use std::fs;
use std::path::Path;

use cni::files;
use node_api::names::{DEVICE, DEVICES};

use super::context::Context;
use super::problem::Problem;

/// NetworkManager writes a file here for each device, named after the interface index.
const NETWORK_MANAGER_DEVICES: &str = "/run/NetworkManager/devices";
/// systemd-networkd does the same.
const NETWORKD_LINKS: &str = "/run/systemd/netif/links";
/// The directories of udev's `.link` files, in order of precedence (systemd.link(5)).
const LINK_FILES: [&str; 3] = [
    "/etc/systemd/network",
    "/run/systemd/network",
    "/usr/lib/systemd/network",
];

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let problems = [network_manager(context), networkd(context), udev(context)];
    Some(problems.into_iter().flatten().collect())
}

fn network_manager(context: &mut Context) -> Option<Problem> {
    let bridge = &context.config.bridge;
    let remedy = format!(
        "printf '[keyfile]\\nunmanaged-devices=interface-name:{bridge};interface-name:{DEVICE}*;interface-name:veth*\\n' >/etc/NetworkManager/conf.d/heddle.conf && nmcli general reload"
    );
    let managed = managed_interface(context, Path::new(NETWORK_MANAGER_DEVICES), "managed=true");
    if let Some(name) = managed {
        let cause = "NetworkManager manages this interface and removes its addresses and routes";
        return Some(Problem::error(name, cause, remedy));
    }
    // Its state of a device exists only after it has seen the device, so its configuration is checked as well.
    let excluded = any_line(
        "/etc/NetworkManager/NetworkManager.conf",
        &[
            "/etc/NetworkManager/conf.d",
            "/run/NetworkManager/conf.d",
            "/usr/lib/NetworkManager/conf.d",
        ],
        |line| line.starts_with("unmanaged-devices") && line.contains("heddle"),
    );
    let is_running = Path::new("/run/NetworkManager").is_dir();
    (is_running && !excluded).then(|| {
        let cause = "it is running and may remove addresses and routes of our interfaces";
        Problem::warning("NetworkManager", cause, remedy)
    })
}

fn networkd(context: &mut Context) -> Option<Problem> {
    if !Path::new(NETWORKD_LINKS).is_dir() {
        return None;
    }
    // The states of managed interfaces are `configuring` and `configured` (networkctl(1)).
    let managed = managed_interface(context, Path::new(NETWORKD_LINKS), "ADMIN_STATE=config");
    if let Some(name) = managed {
        let remedy = format!(
            "printf '[Match]\\nName={name}\\n[Link]\\nUnmanaged=yes\\n' >/etc/systemd/network/05-heddle.network && networkctl reload"
        );
        let cause = "systemd-networkd manages this interface and removes its addresses and routes";
        return Some(Problem::error(name, cause, remedy));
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
        Problem::warning(
            "systemd-networkd",
            "it removes routes of other programs whenever it restarts",
            "mkdir -p /etc/systemd/networkd.conf.d && printf '[Network]\\nManageForeignRoutes=no\\n' >/etc/systemd/networkd.conf.d/heddle.conf && systemctl restart systemd-networkd",
        )
    })
}

/// `MACAddressPolicy=` applies only to addresses that the kernel generated (`addr_assign_type` 1). The daemon creates the device
/// with a fixed address, so a device with a generated one was created by another program.
fn udev(context: &Context) -> Option<Problem> {
    let device = DEVICES.into_iter().find(|device| {
        let path = format!("/sys/class/net/{device}/addr_assign_type");
        fs::read_to_string(path).is_ok_and(|kind| kind.trim() == "1")
    })?;
    let policy = LINK_FILES.iter().find_map(|directory| {
        let file = Path::new(directory).join("99-default.link");
        let text = files::read_text(&file).ok()?;
        text.lines()
            .any(|line| line.starts_with("MACAddressPolicy=persistent"))
            .then_some(file)
    })?;
    Some(Problem::error(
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

/// The first of our interfaces whose file in `directory` has a line with this prefix.
fn managed_interface(context: &mut Context, directory: &Path, prefix: &str) -> Option<String> {
    let links = context.route.links().unwrap_or_default();
    let mut ours = links
        .into_iter()
        .filter(|link| DEVICES.contains(&&*link.name) || link.name == context.config.bridge);
    let managed = ours.find(|link| {
        let state = fs::read_to_string(directory.join(link.index.to_string())).unwrap_or_default();
        state.lines().any(|line| line.starts_with(prefix))
    });
    managed.map(|link| link.name)
}

/// Whether a line of a configuration file, or of a file in its drop-in directories, matches.
fn any_line(main: &str, directories: &[&str], matches: impl Fn(&str) -> bool) -> bool {
    let entries = directories
        .iter()
        .filter_map(|path| fs::read_dir(path).ok());
    let files = entries.flatten().flatten().map(|entry| entry.path());
    files
        .chain([main.into()])
        .filter_map(|file| files::read_text(file.as_ref()).ok())
        .any(|text| text.lines().map(str::trim).any(&matches))
}
