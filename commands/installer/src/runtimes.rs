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
/// containerd, and the Kubernetes distributions that bundle it. Without a `cni` table in its
/// configuration, containerd uses the default directories. k3s writes that table only while it runs
/// flannel (k3s, `pkg/agent/config/config.go`).
const CONTAINERD: [ContainerdVariant; 4] = [
    ContainerdVariant {
        name: "containerd",
        marker: "/etc/containerd/config.toml",
        config: "/etc/containerd/config.toml",
    },
    ContainerdVariant {
        name: "k3s",
        marker: "/var/lib/rancher/k3s/agent",
        config: "/var/lib/rancher/k3s/agent/etc/containerd/config.toml",
    },
    ContainerdVariant {
        name: "RKE2",
        marker: "/var/lib/rancher/rke2/agent",
        config: "/var/lib/rancher/rke2/agent/etc/containerd/config.toml",
    },
    ContainerdVariant {
        name: "k0s",
        marker: "/etc/k0s/containerd.toml",
        config: "/etc/k0s/containerd.toml",
    },
];
const CRIO: &str = "/etc/crio";
/// k3s's plugin directories while it runs flannel. Plugins installed there stay behind when flannel
/// is disabled.
const K3S_WITH_FLANNEL: [&str; 2] = [
    "/var/lib/rancher/k3s/data/cni",
    "/var/lib/rancher/k3s/data/current/bin",
];
const NOMAD: &str = "/etc/nomad.d";
/// The default of Nomad's `cni_config_dir`.
const NOMAD_CONF: &str = "/opt/cni/config";
/// The default of Nomad's `cni_path`. Versions before [`NOMAD_PATH_SINCE`] search only the first
/// directory.
const NOMAD_PATH: [&str; 2] = [DEFAULT_BIN, "/usr/libexec/cni"];
const NOMAD_PATH_SINCE: [u32; 3] = [1, 11, 2];
const MICROK8S: &str = "/var/snap/microk8s/current";
/// podman searches these directories before [`DEFAULT_BIN`].
const PODMAN: [&str; 4] = [
    "/usr/local/libexec/cni",
    "/usr/libexec/cni",
    "/usr/local/lib/cni",
    "/usr/lib/cni",
];

/// The directories of one or more runtimes: absolute paths without symbolic links, in UTF-8 and
/// without a line feed.
#[derive(Clone, Debug, Default)]
pub struct Directories {
    pub bin: PathBuf,
    /// The directory for the configuration, if it is to be installed.
    pub conf: Option<PathBuf>,
    /// Why `bin` was chosen.
    pub reasons: Vec<&'static str>,
}

/// One way in which containerd is installed.
struct ContainerdVariant {
    name: &'static str,
    /// This variant is in use if this path exists.
    marker: &'static str,
    config: &'static str,
}

/// A runtime on this machine, or a placeholder that explains why the defaults are used.
#[derive(Default)]
struct FoundRuntime {
    reason: &'static str,
    dirs: CniDirectories,
}

/// The directories to install in. Options take precedence over the configuration of runtimes, which
/// is read only if necessary.
///
/// # Errors
/// If the configuration of a runtime cannot be read.
pub fn directories(options: &Options) -> Result<Vec<Directories>> {
    let are_all_given =
        options.bin_dir.is_some() && (options.conf_dir.is_some() || !options.with_conf);
    if are_all_given {
        return Ok(vec![choose_directories(options, FoundRuntime::default())?]);
    }
    let mut all: Vec<Directories> = Vec::new();
    for runtime in find_runtimes()? {
        let chosen = choose_directories(options, runtime)?;
        // Runtimes with the same directories share one installation.
        let same = all
            .iter_mut()
            .find(|known| known.bin == chosen.bin && known.conf == chosen.conf);
        let Some(same) = same else {
            all.push(chosen);
            continue;
        };
        for reason in chosen.reasons {
            if !same.reasons.contains(&reason) {
                same.reasons.push(reason);
            }
        }
    }
    Ok(all)
}

/// Picks the directories for one runtime. The options take precedence, then the runtime's
/// configuration, then the defaults.
fn choose_directories(options: &Options, runtime: FoundRuntime) -> Result<Directories> {
    let reason = if options.bin_dir.is_some() {
        "--bin-dir"
    } else {
        runtime.reason
    };
    let bin = options
        .bin_dir
        .clone()
        .or(runtime.dirs.search_path.into_iter().next())
        .unwrap_or_else(|| DEFAULT_BIN.into());
    let conf = options
        .conf_dir
        .clone()
        .or(runtime.dirs.conf)
        .unwrap_or_else(|| DEFAULT_CONF.into());
    Ok(Directories {
        bin: resolve(&bin)?,
        conf: if options.with_conf {
            Some(resolve(&conf)?)
        } else {
            None
        },
        reasons: vec![reason],
    })
}

/// The first plugin directory that contains `heddle-cni`, and the matching configuration directory.
///
/// # Errors
/// Fails if `heddle-cni` isn't installed, or a runtime's configuration can't be read.
pub fn installed_plugins() -> Result<(PathBuf, PathBuf)> {
    let options = Options {
        with_conf: true,
        ..Options::default()
    };
    let configured = directories(&options)?;
    let known_bins = bin_dirs(&options)?;
    let has_program = |bin: &Path| bin.join(program::NAME).is_file();
    if let Some(found) = configured.into_iter().find(|dirs| has_program(&dirs.bin)) {
        let conf = found.conf.unwrap_or_else(|| DEFAULT_CONF.into());
        return Ok((found.bin, conf));
    }
    let bin = known_bins
        .into_iter()
        .find(|bin| has_program(bin))
        .ok_or(Error::NotInstalled)?;
    Ok((bin, DEFAULT_CONF.into()))
}

/// The plugin directory from the options, or else every directory that may hold our plugins.
///
/// # Errors
/// See [`directories`].
pub fn bin_dirs(options: &Options) -> Result<BTreeSet<PathBuf>> {
    if let Some(dir) = &options.bin_dir {
        return Ok([resolve(dir)?].into());
    }
    let found = find_runtimes()?
        .into_iter()
        .filter_map(|runtime| runtime.dirs.search_path.into_iter().next());
    let known = [DEFAULT_BIN]
        .iter()
        .chain(&PODMAN)
        .chain(&K3S_WITH_FLANNEL)
        .map(PathBuf::from);
    found.chain(known).map(|dir| resolve(&dir)).collect()
}

/// Lists the runtimes whose plugin search path includes `bin`. Each entry has the runtime's name,
/// and the directories that come after `bin` in its search path.
pub fn searched_after(bin: &Path) -> Result<Vec<(&'static str, Vec<PathBuf>)>> {
    let mut runtimes = configured_runtimes()?;
    if runtimes.is_empty() && is_in_path("containerd") {
        runtimes.push(FoundRuntime {
            reason: "containerd",
            ..FoundRuntime::default()
        });
    }
    if let Some(mut nomad) = nomad()? {
        if nomad.dirs.search_path.is_empty() && nomad_version() >= Some(NOMAD_PATH_SINCE) {
            nomad.dirs.search_path = NOMAD_PATH.map(PathBuf::from).into();
        }
        runtimes.push(nomad);
    }
    let mut search_paths: Vec<(&str, Vec<PathBuf>)> = runtimes
        .into_iter()
        .map(|runtime| (runtime.reason, runtime.dirs.search_path))
        .collect();
    if is_in_path("podman") {
        let dirs = PODMAN.iter().chain(&[DEFAULT_BIN]).map(PathBuf::from);
        search_paths.push(("podman", dirs.collect()));
    }
    let mut later = Vec::new();
    for (name, mut dirs) in search_paths {
        if dirs.is_empty() {
            dirs.push(DEFAULT_BIN.into());
        }
        if let Some(position) = dirs
            .iter()
            .position(|dir| resolve(dir).is_ok_and(|dir| dir == bin))
        {
            later.push((name, dirs.split_off(position + 1)));
        }
    }
    Ok(later)
}

/// The runtimes on this machine with their configured directories. The list is never empty.
fn find_runtimes() -> Result<Vec<FoundRuntime>> {
    let mut all = configured_runtimes()?;
    let nomad = nomad()?;
    // We don't read podman's configuration, so use its directory only if there is no other runtime.
    if all.is_empty() {
        let bin = podman_bin_dir();
        let reason = match bin {
            Some(_) => "podman",
            None if nomad.is_some() => "default",
            None => "default: no configured container runtime was found",
        };
        all.push(FoundRuntime {
            reason,
            dirs: CniDirectories {
                search_path: Vec::from_iter(bin),
                conf: None,
            },
        });
    }
    all.extend(nomad);
    Ok(all)
}

/// The installations of containerd and CRI-O that have a configuration.
fn configured_runtimes() -> Result<Vec<FoundRuntime>> {
    let mut all = Vec::new();
    for variant in CONTAINERD {
        if Path::new(variant.marker).exists() {
            let dirs = conf::containerd(Path::new(variant.config))?;
            all.push(FoundRuntime {
                reason: variant.name,
                dirs,
            });
        }
    }
    if Path::new(CRIO).is_dir() {
        let dirs = conf::crio(Path::new(CRIO))?;
        all.push(FoundRuntime {
            reason: "CRI-O",
            dirs,
        });
    }
    let snap = Path::new(MICROK8S);
    if snap.is_dir() {
        let dirs = CniDirectories {
            search_path: vec![snap.join("opt/cni/bin")],
            conf: Some(snap.join("args/cni-network")),
        };
        all.push(FoundRuntime {
            reason: "MicroK8s",
            dirs,
        });
    }
    Ok(all)
}

/// Nomad, which calls plugins itself, whichever runtime starts its tasks.
fn nomad() -> Result<Option<FoundRuntime>> {
    if !Path::new(NOMAD).is_dir() && !is_in_path("nomad") {
        return Ok(None);
    }
    let mut dirs = conf::nomad(Path::new(NOMAD))?;
    dirs.conf.get_or_insert_with(|| NOMAD_CONF.into());
    Ok(Some(FoundRuntime {
        reason: "Nomad",
        dirs,
    }))
}

/// The version of the `nomad` in `PATH`, whose output starts like `Nomad v1.11.3+ent`.
fn nomad_version() -> Option<[u32; 3]> {
    let output = program::run(&find_in_path("nomad")?, "version").ok()?;
    let version = output.strip_prefix("Nomad v")?;
    let mut numbers = version.split(|letter: char| !letter.is_ascii_digit());
    let mut next = || numbers.next()?.parse().ok();
    Some([next()?, next()?, next()?])
}

/// The first existing plugin directory of podman, if podman is installed and containerd is not.
fn podman_bin_dir() -> Option<PathBuf> {
    if !is_in_path("podman") || is_in_path("containerd") {
        return None;
    }
    PODMAN.iter().map(PathBuf::from).find(|dir| dir.is_dir())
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
    // `absolute` fails only for an empty path, or if the current directory is gone.
    let path = absolute(dir).map_err(|_| invalid())?;
    let resolved = resolve_existing_part(&path).unwrap_or(path);
    match resolved.to_str() {
        Some(text) if !text.contains('\n') => Ok(resolved),
        _ => Err(invalid()),
    }
}

/// Resolves symlinks in the longest existing prefix of `path`, and appends the rest unchanged.
fn resolve_existing_part(path: &Path) -> Option<PathBuf> {
    for ancestor in path.ancestors() {
        // An ancestor that does not exist yet cannot be resolved, so its parent is tried.
        if let Ok(resolved) = ancestor.canonicalize()
            && let Ok(rest) = path.strip_prefix(ancestor)
        {
            // Collecting the components removes a trailing slash.
            return Some(resolved.join(rest).components().collect());
        }
    }
    None
}
