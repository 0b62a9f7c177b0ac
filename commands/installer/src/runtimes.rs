//! The plugin and configuration directories of the container runtimes on this machine.

mod conf;

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf, absolute};

use conf::CniDirectories;

use super::error::{Error, Result};
use super::options::Options;
use super::program;

pub const DEFAULT_BIN: &str = "/opt/cni/bin";
const DEFAULT_CONF: &str = "/etc/cni/net.d";
/// The configurations of containerd, each with the path whose existence shows that it is used. Without a table `cni`, containerd has the
/// default directories. k3s writes that table only while it runs flannel (k3s, `pkg/agent/config/config.go`).
const CONTAINERD: [(&str, &str, &str); 4] = [
    (
        "containerd",
        "/etc/containerd/config.toml",
        "/etc/containerd/config.toml",
    ),
    (
        "k3s",
        "/var/lib/rancher/k3s/agent",
        "/var/lib/rancher/k3s/agent/etc/containerd/config.toml",
    ),
    (
        "RKE2",
        "/var/lib/rancher/rke2/agent",
        "/var/lib/rancher/rke2/agent/etc/containerd/config.toml",
    ),
    (
        "k0s",
        "/etc/k0s/containerd.toml",
        "/etc/k0s/containerd.toml",
    ),
];
const CRIO: &str = "/etc/crio";
/// The plugin directories of k3s while it runs flannel. An installation there remains when flannel is disabled.
const K3S_WITH_FLANNEL: [&str; 2] = [
    "/var/lib/rancher/k3s/data/cni",
    "/var/lib/rancher/k3s/data/current/bin",
];
const NOMAD: &str = "/etc/nomad.d";
/// The default of Nomad's `cni_config_dir`.
const NOMAD_CONF: &str = "/opt/cni/config";
const MICROK8S: &str = "/var/snap/microk8s/current";
/// podman searches these directories before [`DEFAULT_BIN`].
const PODMAN: [&str; 4] = [
    "/usr/local/libexec/cni",
    "/usr/libexec/cni",
    "/usr/local/lib/cni",
    "/usr/lib/cni",
];

/// The directories of one or more runtimes: absolute paths without symbolic links, in UTF-8 and without a line feed.
#[derive(Clone, Debug, Default)]
pub struct Directories {
    pub bin: PathBuf,
    /// The directory for the configuration, if it is to be installed.
    pub conf: Option<PathBuf>,
    /// Why `bin` was chosen.
    pub reasons: Vec<&'static str>,
}

/// A runtime on this machine, or the reason for the default directories.
struct Found {
    reason: &'static str,
    dirs: CniDirectories,
}

/// The directories to install in. Options take precedence over the configuration of runtimes, which is read only if necessary.
///
/// # Errors
/// If the configuration of a runtime cannot be read.
pub fn directories(options: &Options) -> Result<Vec<Directories>> {
    let is_given = options.bin_dir.is_some() && (options.conf_dir.is_some() || !options.with_conf);
    let found = match is_given {
        true => vec![Found {
            reason: "",
            dirs: CniDirectories::default(),
        }],
        false => find()?,
    };
    let mut all: Vec<Directories> = Vec::new();
    for Found {
        reason,
        dirs: found,
    } in found
    {
        let reason = match options.bin_dir {
            Some(_) => "--bin-dir",
            None => reason,
        };
        let bin = options.bin_dir.clone().or(found.bin);
        let conf = options.conf_dir.clone().or(found.conf);
        let conf = options
            .with_conf
            .then(|| resolve(&conf.unwrap_or_else(|| DEFAULT_CONF.into())));
        let bin = resolve(&bin.unwrap_or_else(|| DEFAULT_BIN.into()))?;
        let conf = conf.transpose()?;
        let known = all
            .iter_mut()
            .find(|dirs| dirs.bin == bin && dirs.conf == conf);
        match known {
            Some(known) if known.reasons.contains(&reason) => {}
            Some(known) => known.reasons.push(reason),
            None => all.push(Directories {
                bin,
                conf,
                reasons: vec![reason],
            }),
        }
    }
    Ok(all)
}

/// The directories of a runtime in which `heddle-cni` is installed, with that for configurations.
///
/// # Errors
/// If it is not installed, or as [`directories`].
pub fn installed_plugins() -> Result<(PathBuf, PathBuf)> {
    let options = Options {
        with_conf: true,
        ..Options::default()
    };
    let configured = directories(&options)?.into_iter();
    let configured = configured.map(|found| (found.bin, found.conf));
    let known = bin_dirs(&options)?.into_iter().map(|bin| (bin, None));
    let installed = configured
        .chain(known)
        .find(|(bin, _)| bin.join(program::NAME).is_file());
    let (bin, conf) = installed.ok_or(Error::NotInstalled)?;
    Ok((bin, conf.unwrap_or_else(|| DEFAULT_CONF.into())))
}

/// The given plugin directory, or all in which plugins may be installed.
///
/// # Errors
/// As [`directories`].
pub fn bin_dirs(options: &Options) -> Result<BTreeSet<PathBuf>> {
    if let Some(dir) = &options.bin_dir {
        return Ok([resolve(dir)?].into());
    }
    let found = find()?.into_iter().filter_map(|found| found.dirs.bin);
    let known = [DEFAULT_BIN]
        .iter()
        .chain(&PODMAN)
        .chain(&K3S_WITH_FLANNEL)
        .map(PathBuf::from);
    found.chain(known).map(|dir| resolve(&dir)).collect()
}

/// One element for each runtime on this machine.
fn find() -> Result<Vec<Found>> {
    let mut all = Vec::new();
    let mut add = |reason, dirs| all.push(Found { reason, dirs });
    for (name, sign, file) in CONTAINERD {
        if Path::new(sign).exists() {
            add(name, conf::containerd(Path::new(file))?);
        }
    }
    if Path::new(CRIO).is_dir() {
        add("CRI-O", conf::crio(Path::new(CRIO))?);
    }
    let snap = Path::new(MICROK8S);
    if snap.is_dir() {
        let dirs = CniDirectories {
            bin: Some(snap.join("opt/cni/bin")),
            conf: Some(snap.join("args/cni-network")),
        };
        add("MicroK8s", dirs);
    }
    let has_nomad = Path::new(NOMAD).is_dir() || is_in_path("nomad");
    if all.is_empty() {
        let only_podman = is_in_path("podman") && !is_in_path("containerd");
        let mut dirs = PODMAN.iter().map(PathBuf::from);
        let bin = dirs.find(|dir| only_podman && dir.is_dir());
        let reason = match bin {
            Some(_) => "podman",
            None if has_nomad => "default",
            None => "default: no configured container runtime was found",
        };
        all.push(Found {
            reason,
            dirs: CniDirectories { bin, conf: None },
        });
    }
    // Nomad calls plugins itself, whichever runtime starts its tasks.
    if has_nomad {
        let mut dirs = conf::nomad(Path::new(NOMAD))?;
        dirs.conf.get_or_insert_with(|| NOMAD_CONF.into());
        all.push(Found {
            reason: "Nomad",
            dirs,
        });
    }
    Ok(all)
}

fn is_in_path(program: &str) -> bool {
    find_in_path(program).is_some()
}

/// The first file with this name in the directories of `PATH`.
pub fn find_in_path(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut files = env::split_paths(&path).map(|dir| dir.join(program));
    files.find(|file| file.is_file())
}

/// The absolute path of a directory, without symbolic links in its existing part.
///
/// # Errors
/// If a manifest cannot contain it.
pub fn resolve(dir: &Path) -> Result<PathBuf> {
    let invalid = || Error::InvalidPath(dir.to_owned());
    let path = absolute(dir).map_err(|_| invalid())?;
    let resolved = path.ancestors().find_map(|existing| {
        let rest = path.strip_prefix(existing).ok()?;
        let resolved = existing.canonicalize().ok()?.join(rest);
        // Collecting the components removes a trailing slash.
        Some(resolved.components().collect::<PathBuf>())
    });
    let resolved = resolved.unwrap_or(path);
    match resolved.to_str() {
        Some(text) if !text.contains('\n') => Ok(resolved),
        _ => Err(invalid()),
    }
}
