//! Installs the network drivers for runtimes without CNI: podman 5 and Docker. The drivers have
//! their own directory and manifest, so that they do not depend on the directories of other
//! runtimes.

use std::path::{Path, PathBuf};

use cni::netavark;

use super::apply;
use super::error::Result;
use super::notice::{Notice, Report};
use super::options::Options;
use super::plan::{Content, plugin_files};
use super::prefix::{USUAL_PREFIX, prefix_for};
use super::program::{self, Program};
use super::runtimes::{Directories, find_in_path, resolve};

/// The directory that holds the drivers' manifest and the plugins for podman's driver, relative to
/// the installation prefix.
pub const DIR: &str = "libexec/heddle";
/// The directory in which podman finds drivers, relative to the installation prefix. With the
/// prefix `/usr/local`, this directory is the first of podman's default `netavark_plugin_dirs`.
const NETAVARK_DIR: &str = "libexec/netavark";
/// If the prefix is not `/usr/local`, we write this file to add [`NETAVARK_DIR`] to
/// `netavark_plugin_dirs` (containers.conf(5)).
const PODMAN_SETTINGS: &str = "/etc/containers/containers.conf.d/heddle.conf";
/// Target of the driver's symlink in [`NETAVARK_DIR`]: the binary in [`DIR`].
const NETAVARK_TARGET: &str = "../heddle/heddle-cni";
/// The first major version of podman that does not use CNI.
const PODMAN_WITHOUT_CNI: u32 = 5;
/// With this link, systemd starts the driver for Docker whenever it starts the daemon.
const DOCKER_LINK: &str = "/etc/systemd/system/heddle.service.wants/heddle-docker.service";
/// Where `--daemon` and the packages install the unit, respectively.
const DOCKER_UNITS: [&str; 2] = [
    "/etc/systemd/system/heddle-docker.service",
    "/usr/lib/systemd/system/heddle-docker.service",
];

/// Sets up the drivers for the runtimes on this machine. The Docker driver is part of `heddle`, and
/// only needs its unit enabled.
pub fn install(program: &Program, options: &Options, report: Report) -> Result<()> {
    let prefix = prefix_for(DIR);
    let netavark_dir = resolve(&prefix.join(NETAVARK_DIR))?;
    let settings =
        format!("[network]\nnetavark_plugin_dirs = [{netavark_dir:?}, {{append = true}}]\n");
    let mut directories = Directories {
        bin: resolve(&prefix.join(DIR))?,
        ..Directories::default()
    };
    let network = netavark::network_file(options.conflist.as_deref());
    let mut files = Vec::new();
    // podman's driver is a link to `heddle-cni`, which needs the plugins beside it and a file for
    // the network.
    if Podman::find().is_some_and(|podman| podman.needs_driver()) {
        directories.reasons.push("podman 5");
        // No other installer writes to this directory, so links suffice.
        files = plugin_files(&directories.bin, program, &Content::Link(program::NAME));
        let driver = netavark_dir.join(netavark::DRIVER);
        files.push((driver, Content::Link(NETAVARK_TARGET)));
        files.push((podman_network(), Content::file(&network, 0o644)));
        if prefix != Path::new(USUAL_PREFIX) {
            let content = Content::file(settings.as_bytes(), 0o644);
            files.push((PODMAN_SETTINGS.into(), content));
        }
    }
    if let Some(unit) = docker_unit(options) {
        directories.reasons.push("Docker");
        files.push((PathBuf::from(DOCKER_LINK), Content::Link(unit)));
    }
    if files.is_empty() {
        return Ok(());
    }
    report(&Notice::Drivers(directories.reasons.clone()));
    apply::install(&directories, &files, options, report)?;
    Ok(())
}

/// Whether Docker's daemon is installed. Docker's client alone does not count.
pub fn has_docker() -> bool {
    find_in_path("dockerd").is_some()
}

/// Whether systemd manages this host (`sd_booted(3)`).
pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

pub fn has_docker_driver() -> bool {
    Path::new(DOCKER_LINK).is_symlink()
}

/// The Docker driver's systemd unit, if Docker is installed and the unit exists or is being
/// installed.
fn docker_unit(options: &Options) -> Option<&'static str> {
    if !has_docker() {
        return None;
    }
    let is_planned = |unit: &Path| options.daemon_files.iter().any(|file| file.path == unit);
    DOCKER_UNITS
        .into_iter()
        .find(|unit| Path::new(unit).exists() || is_planned(unit.as_ref()))
}

#[derive(Debug)]
pub struct Podman {
    /// As `podman --version` prints it, such as `5.8.2`.
    pub version: String,
}

impl Podman {
    /// Finds podman in `PATH`. Returns `None` if it's missing or doesn't run.
    pub fn find() -> Option<Self> {
        let podman = find_in_path("podman")?;
        // A podman that cannot print its version starts no containers either, so it needs no
        // driver.
        let output = program::run(&podman, "--version").ok()?;
        // The output is "podman version 5.8.2".
        let version = output.split_whitespace().nth(2)?.to_owned();
        Some(Self { version })
    }

    /// Whether this podman needs the driver. Versions before 5 use CNI, and we assume the same if
    /// the version can't be parsed.
    pub fn needs_driver(&self) -> bool {
        let major = self.version.split('.').next().unwrap_or_default();
        major
            .parse::<u32>()
            .is_ok_and(|major| major >= PODMAN_WITHOUT_CNI)
    }

    pub fn has_driver(&self) -> bool {
        let dir = prefix_for(DIR).join(NETAVARK_DIR);
        dir.join(netavark::DRIVER).exists()
    }

    /// Whether the network exists. `podman network prune` and `podman system reset` delete it.
    pub fn has_network(&self) -> bool {
        podman_network().exists()
    }
}

/// The file that defines the network `heddle` for podman.
fn podman_network() -> PathBuf {
    Path::new(netavark::NETWORKS_DIR)
        .join(netavark::DRIVER)
        .with_extension("json")
}
