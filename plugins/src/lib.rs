//! `heddle-cni`: all CNI plugins in one binary. The file name or the first argument selects the
//! plugin. When invoked as `heddle`, the binary acts as the network driver for podman 5
//! ([`cni::netavark`]).
//!
//! # Terms
//!
//! - An *attachment* is one interface of one container in one network. Its *label* is
//!   `heddle/<network>/<container id>/<ifname>`. The label is stored as the alias of its links and
//!   as the comment on its nftables rules and set elements, and is also called their *owner* or
//!   *mark*.
//! - An attachment is *stale* if it is missing from the list of valid ones that the runtime passes
//!   to GC.
//! - *The reference* is the plugin of the same name in github.com/containernetworking/plugins.
//! - A *code* is a CNI error code ([`cni::Code`]). Kernel errors map to code 11 or 999, and a
//!   function's list of errors may omit them.
//! - The *generation* is a counter that changes with every nftables transaction, from any program.
//!   A transaction can require the generation at which we read the ruleset. If the ruleset has
//!   changed since, the transaction fails and we build it again.
//! - A *record* is the file that ADD saves before it writes rules. During a repair, each plugin
//!   *describes* a record's rules: it adds them to a table's desired content without writing to the
//!   kernel.
//! - The *source check* drops frames whose source is not the pod's MAC or one of its addresses. An
//!   *exemption* allows additional sources.
//!
//! # Layout
//!
//! Each plugin is one file named after its `type`, with a directory of the same name if it needs
//! more files. `dummy` is the shortest complete plugin; `bridge` is the one that most clusters use.
//! `host-local` and `static` are in the crate `ipam`. Three modules are not plugins:
//!
//! - `shared`: code used by several plugins. It doesn't import any plugin.
//! - `maintenance`: repairs and removes the rules of all plugins. No plugin imports it.
//! - `cnitool`: runs a network configuration from the command line.

mod bandwidth;
mod bridge;
mod cnitool;
pub mod disconnection;
mod dummy;
mod firewall;
mod host_device;
mod ipvlan;
mod loopback;
mod macvlan;
mod maintenance;
mod portmap;
mod ptp;
mod sbr;
mod shared;
mod tap;
mod tuning;
mod vlan;
mod vrf;

use std::env;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use cni::{Call, Plugin, netavark};

pub use self::maintenance::repair;
use self::maintenance::vanished::{self, AfterCleanup};
pub use self::portmap::published_targets;
pub use self::shared::records::gained_keys;
use self::shared::{call_metrics, link_removal, records};

/// The plugins by `type`. Each is also available as `heddle-<type>`.
const PLUGINS: &[(&str, &dyn Plugin)] = &[
    ("bandwidth", &bandwidth::Bandwidth),
    ("bridge", &bridge::Bridge(vanished::remove_rules)),
    ("dummy", &dummy::Dummy),
    ("firewall", &AfterCleanup(firewall::Firewall)),
    ("host-device", &host_device::HostDevice),
    ("host-local", &::ipam::HostLocal),
    ("ipvlan", &ipvlan::Ipvlan),
    ("loopback", &loopback::Loopback),
    ("macvlan", &macvlan::Macvlan),
    ("portmap", &AfterCleanup(portmap::Portmap)),
    ("ptp", &ptp::Ptp(vanished::remove_rules)),
    ("sbr", &sbr::Sbr),
    ("static", &::ipam::Static),
    ("tap", &tap::Tap),
    ("tuning", &tuning::Tuning),
    ("vlan", &vlan::Vlan),
    ("vrf", &vrf::Vrf),
];

/// Exit code for incorrect command line arguments (`sysexits.h`).
const EX_USAGE: u8 = 64;

/// Runs the plugin or command selected by the process's arguments.
pub fn run() -> ExitCode {
    let mut args = env::args_os().map(|arg| arg.to_string_lossy().into_owned());
    let mut name = plugin_name(&args.next().unwrap_or_default());
    // If the file name doesn't select anything (`heddle-cni`, for example), use the first argument.
    let is_named_by_file =
        ["cnitool", netavark::DRIVER].contains(&name.as_str()) || find_plugin(&name).is_some();
    if !is_named_by_file {
        name = plugin_name(&args.next().unwrap_or_default());
    }
    if let Some(plugin) = find_plugin(&name) {
        return run_plugin(&name, plugin);
    }
    match name.as_str() {
        "cnitool" => cnitool::run(&args.collect::<Vec<_>>()),
        netavark::DRIVER => netavark::run(&args.collect::<Vec<_>>()),
        link_removal::COMMAND => link_removal::run(args.next()),
        "repair" => repair_rules(),
        "--version" => print(concat!("heddle-cni ", env!("CARGO_PKG_VERSION"))),
        "--list" => print(&plugin_names("\n")),
        "--help" => print(&usage()),
        _ => print_error(&usage(), ExitCode::from(EX_USAGE)),
    }
}

/// Runs a plugin's CHECK in this process, without the call's [`gained_keys`].
///
/// # Errors
/// Code 999 for a missing or changed object; code 7 if the plugin is not one of Heddle's.
pub fn check(mut call: Call) -> cni::Result<()> {
    let kind = &call.conf.plugin_type;
    let plugin = find_plugin(&plugin_name(kind))
        .ok_or_else(|| cni::Error::invalid_value("type", kind, "Heddle has no such plugin"))?;
    let gained = gained_keys(&call);
    call.conf.remove_keys(&gained);
    plugin.check(&call)
}

/// Serves one CNI call and times it for the daemon's metrics.
fn run_plugin(name: &str, plugin: &'static dyn Plugin) -> ExitCode {
    let timer = call_metrics::Timer::start();
    let code = cni::run(plugin);
    // After a boot, the first ADD that writes rules also cleans up, once it has printed its result.
    // We repair only when necessary, because every concurrent ADD forces the repair to reread all
    // rules.
    if records::needs_repair() {
        remove_rules_of_earlier_boots();
    }
    if let Some(timer) = timer {
        timer.stop(name, code == ExitCode::SUCCESS);
    }
    code
}

/// Removes the rules of pods that no longer exist. If the host's firewall was saved while our rules
/// were loaded, they come back on every boot.
fn remove_rules_of_earlier_boots() {
    if let Err(error) = repair::tables() {
        cni::warn(format_args!(
            "heddle: cannot remove the rules of earlier boots: {error}: run `{}`",
            records::repair_command()
        ));
    }
}

/// `heddle-cni repair`.
fn repair_rules() -> ExitCode {
    let repaired = repair::tables().and_then(|mut outcome| {
        outcome.merge(repair::host_firewalls());
        outcome.into_result()
    });
    match repaired {
        Ok(restored) if restored.is_empty() => print("the rules of all containers are in place"),
        Ok(restored) => print(&format!("restored: {}", restored.join(", "))),
        Err(error) => print_error(
            &format!("cannot repair the rules: {error}"),
            ExitCode::FAILURE,
        ),
    }
}

/// The file name of `path` without the prefix `heddle-`.
fn plugin_name(path: &str) -> String {
    let name = Path::new(path)
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    name.strip_prefix("heddle-").unwrap_or(&name).to_owned()
}

fn find_plugin(name: &str) -> Option<&'static dyn Plugin> {
    PLUGINS
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, plugin)| *plugin)
}

fn usage() -> String {
    format!(
        "heddle-cni: all CNI plugins of Heddle in one executable\n\n\
         As a plugin: link it into a directory of CNI_PATH as NAME or heddle-NAME, or run `heddle-cni NAME`.\n\
         NAME is one of: {}\n\n\
         As the network driver for podman 5: link it into one of netavark_plugin_dirs as heddle.\n\n\
         From the command line: heddle-cni cnitool add|check|del|gc|status NET NETNS\n                       \
         heddle-cni repair    (as root: restores the rules of all containers after a reload of the firewall)\n                       \
         heddle-cni --list | --version | --help",
        plugin_names(", ")
    )
}

fn plugin_names(separator: &str) -> String {
    let names: Vec<_> = PLUGINS.iter().map(|(name, _)| *name).collect();
    names.join(separator)
}

/// Writes a line to stdout. Returns a failure exit code if the write fails.
fn print(text: &str) -> ExitCode {
    match writeln!(io::stdout(), "{text}") {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Writes a line to stderr and returns `code`, or exit code 1 if the write fails.
fn print_error(text: &str, code: ExitCode) -> ExitCode {
    match writeln!(io::stderr(), "{text}") {
        Ok(()) => code,
        Err(_) => ExitCode::FAILURE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_plugin_is_either_an_ipam_or_an_interface_plugin() {
        let interface_plugins: Vec<_> = PLUGINS
            .iter()
            .map(|(name, _)| *name)
            .filter(|name| !["host-local", "static"].contains(name))
            .collect();
        assert_eq!(interface_plugins, shared::ipam::INTERFACE_PLUGINS);
    }
}
