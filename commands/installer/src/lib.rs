//! `heddle install`: installs `heddle-cni` under its plugin names where container runtimes expect
//! them, and optionally the daemon. Also uninstalls both.
//!
//! An installation first plans all changes, and stops if there are none. It records the changes in
//! the manifest, stages each file under a temporary name in its directory, and then renames them.
//! So even if the installer is killed, every file with its final name is complete and listed in the
//! manifest.
//!
//! The manifest is the file in a plugin directory that lists what installations have put there.
//! Each plugin has two names. The prefixed one, such as `heddle-bridge`, is a symbolic link to the
//! `heddle-cni` binary. The standard one, such as `bridge`, is a copy of the binary, because other
//! installers write to these names and `cp` follows links.
//!
//! A plan is the list of steps needed to give the files their desired content. A file is unlisted
//! if it's already in place but missing from the manifest. A backup is another program's file that
//! `--replace` renamed to make room for ours.
//!
//! # Layout
//! - [`Options`], [`Notice`] and [`Error`]: the interface
//! - `prefix`: chooses between `/usr/local` and `/opt`
//! - `runtimes`: finds the directories of the runtimes on this machine
//! - `shadowing`: avoids shadowing plugins that a runtime finds in other directories
//! - `drivers`: the network drivers for podman 5 and Docker
//! - `program`: reads `heddle-cni` and its list of plugins
//! - `version`: reads and compares the versions of binaries
//! - [`upkeep`]: finds later damage, for `heddle doctor`
//! - `plan`, `apply`: what has to change, and doing it
//! - `remove`: `--uninstall`, and the rollback of a failed installation
//! - `node`: what else `--uninstall` restores on the node
//! - `manifest`, `files`, `lock`, `signals`: the list of installed files, atomic writes, directory
//!   locks, and deferred signals
//! - [`platform`]: Docker's snap and SELinux labels
//! - [`kernel`]: probes and remedies for kernel features, also used by `heddle doctor`

mod apply;
mod drivers;
mod error;
mod files;
pub mod kernel;
mod lock;
mod manifest;
mod node;
mod notice;
mod options;
mod plan;
pub mod platform;
mod prefix;
mod program;
mod remove;
mod runtimes;
mod shadowing;
mod signals;
pub mod upkeep;
mod version;

use std::fs;
use std::path::{Path, PathBuf};

use apply::Outcome;
pub use drivers::{Podman, has_docker, has_docker_driver, has_systemd};
pub use error::Error;
use error::Result;
pub use files::{digest, file_digest, is_same_file};
use manifest::Manifest;
pub use notice::{Action, Change, Files, Notice, Report};
pub use options::{NewFile, Options};
use plan::Content;
pub use prefix::{is_installed, prefix_for};
use program::Program;
use runtimes::Directories;
pub use runtimes::{find_in_path, installed_plugins, resolve};
pub use version::{is_newer, version_of};

const EXAMPLE_CONFLIST: &str = include_str!("../../../conf/10-heddle.conflist");
const CONFLIST_NAME: &str = "10-heddle.conflist";
/// The extensions of network configurations (libcni, `ConfFiles`).
const CONF_EXTENSIONS: [&str; 3] = ["conf", "conflist", "json"];

/// Installs or uninstalls according to `options`. On error, only the failing directory is rolled
/// back, and only if this was the first installation there. Calling again completes the work.
pub fn run(options: &Options, report: Report) -> Result<()> {
    if options.uninstall {
        return uninstall(options, report);
    }
    let program = Program::read(options.from.as_deref())?;
    for mut directories in runtimes::directories(options)? {
        // When we install a node, a runtime's plugin directory is optional, because the node works
        // without Docker's or podman's. If such a directory is read-only, use the default directory
        // instead of failing.
        let is_optional = options.daemon_dir.is_some() && options.bin_dir.is_none();
        let bin = &directories.bin;
        if is_optional && prefix::is_read_only(bin) && !bin.join(program::NAME).exists() {
            report(&Notice::ReadOnly(bin.clone()));
            directories.bin = resolve(runtimes::DEFAULT_BIN.as_ref())?;
        }
        report(&Notice::PluginDir(
            directories.bin.clone(),
            directories.reasons.clone(),
        ));
        let mut files = wanted_files(&directories, &program);
        if options.keeps_standard_names {
            files.retain(|(path, it)| !matches!(it, Content::Standard { .. }) || !path.exists());
        }
        if !options.replace && options.bin_dir.is_none() {
            shadowing::leave_out(&directories.bin, &mut files, report)?;
        }
        apply::install(&directories, &files, options, report)?;
        if let Some(conf) = &directories.conf {
            report_preceding_conf(conf, report);
        }
    }
    let daemon_outcome = match &options.daemon_dir {
        Some(dir) => install_daemon(dir, options, report)?,
        None => Outcome::Unchanged,
    };
    // The drivers have fixed paths, so skip them if `--bin-dir` limits us to one directory.
    if options.bin_dir.is_none() {
        drivers::install(&program, options, report)?;
    }
    match daemon_outcome {
        Outcome::New => report(&Notice::ConfigureDaemon),
        Outcome::Updated => report(&Notice::RestartDaemon),
        Outcome::Unchanged => {}
    }
    if !options.dry_run {
        report_missing_features(report);
    }
    Ok(())
}

/// Updates Heddle's plugins in well-known directories that no detected runtime uses, where
/// `--bin-dir` or an earlier runtime may have left them. Doesn't add any standard names.
pub fn update_leftover_plugins(options: &Options, report: Report) -> Result<()> {
    let program = Program::read(options.from.as_deref())?;
    let mut bins = runtimes::bin_dirs(options)?;
    for detected in runtimes::directories(options)? {
        bins.remove(&detected.bin);
    }
    for bin in bins {
        let manifest = Manifest::read(&bin)?;
        if !manifest.lists(&bin.join(program::NAME)) {
            continue;
        }
        let directories = Directories {
            bin,
            ..Directories::default()
        };
        let mut files = wanted_files(&directories, &program);
        files.retain(|(path, content)| {
            !matches!(content, Content::Standard { .. }) || manifest.lists(path)
        });
        apply::install(&directories, &files, options, report)?;
    }
    Ok(())
}

fn report_missing_features(report: Report) {
    let Some(missing) = kernel::missing_features() else {
        report(&Notice::KernelNotChecked);
        return;
    };
    for feature in missing {
        report(&Notice::MissingFeature(feature));
    }
}

/// Installs the daemon's files. Their manifest goes in `dir`, next to the daemon's binary.
fn install_daemon(dir: &Path, options: &Options, report: Report) -> Result<Outcome> {
    let directories = Directories {
        bin: resolve(dir)?,
        ..Directories::default()
    };
    let files: Vec<_> = options
        .daemon_files
        .iter()
        .map(|file| (file.path.clone(), Content::file(&file.bytes, file.mode)))
        .collect();
    apply::install(&directories, &files, options, report)
}

/// The plugin files, plus the example configuration with `--with-conf`.
fn wanted_files<'a>(
    directories: &Directories,
    program: &'a Program,
) -> Vec<(PathBuf, Content<'a>)> {
    let mut files = plan::plugin_files(&directories.bin, program, &Content::copy_of(program));
    if let Some(conf) = &directories.conf {
        let content = Content::file(EXAMPLE_CONFLIST.as_bytes(), 0o644);
        files.push((conf.join(CONFLIST_NAME), content));
    }
    files
}

/// Reports a configuration that sorts before the example, because runtimes use the first one.
fn report_preceding_conf(conf: &Path, report: Report) {
    // The notice is only a hint, so what cannot be read is left out. With `--dry-run`, the
    // directory may not exist.
    let Ok(entries) = fs::read_dir(conf) else {
        return;
    };
    let names = entries
        .flatten()
        .map(|entry| PathBuf::from(entry.file_name()));
    let first = names.filter(|name| has_conf_extension(name)).min();
    if let Some(first) = first
        && first.as_os_str() < CONFLIST_NAME
    {
        report(&Notice::PrecedingConf(conf.join(first)));
    }
}

fn has_conf_extension(name: &Path) -> bool {
    let extension = name.extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| CONF_EXTENSIONS.contains(&extension))
}

/// With `--bin-dir`, uninstalls the plugins there. Without it, restores the node, and uninstalls
/// the drivers and the plugins of all known directories. The daemon is uninstalled if the options
/// name its directory.
fn uninstall(options: &Options, report: Report) -> Result<()> {
    let is_for_whole_node = options.bin_dir.is_none();
    let mut has_found_any = false;
    if is_for_whole_node {
        has_found_any = node::restore(options.dry_run, report)?;
    }
    let daemon_dir = options.daemon_dir.as_deref().map(resolve).transpose()?;
    let mut dirs = Vec::from_iter(runtimes::bin_dirs(options)?);
    if is_for_whole_node {
        for dir in prefix::in_each_prefix(drivers::DIR) {
            dirs.push(resolve(&dir)?);
        }
    }
    dirs.extend(daemon_dir);
    for dir in dirs {
        let had_manifest = remove::uninstall(&dir, options.dry_run, report)?;
        has_found_any |= had_manifest;
    }
    if !has_found_any {
        report(&Notice::NothingToRemove(options.bin_dir.clone()));
    }
    Ok(())
}
