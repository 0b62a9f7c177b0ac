//! `heddle install`: installs `heddle-cni` and the names of its plugins where container runtimes expect them, optionally the daemon, and
//! removes them.
//!
//! An installation first plans all changes, and ends if there are none. It records them in the manifest, stages every file under
//! a temporary name in its directory, and then renames the files. Therefore a file that has its final name is complete, and the
//! manifest lists it, even if the installation is killed.
//!
//! # Layout
//! - [`Options`], [`Notice`] and [`Error`]: the interface
//! - `runtimes`: finds the directories of the runtimes on this machine
//! - `drivers`: the network drivers for podman 5 and Docker
//! - `program`: reads `heddle-cni` and its list of plugins
//! - `standard_names`: the files that other installers may overwrite
//! - [`upkeep`]: finds and repairs later damage, for the daemon and `heddle doctor`
//! - `plan`, `apply`: what has to change, and doing it
//! - `remove`: `--uninstall`, and the rollback of a failed installation
//! - `node`: what else `--uninstall` restores on the node
//! - `manifest`, `files`, `lock`, `signals`: what these use
//! - [`kernel`]: probes for kernel features, also used by `heddle doctor`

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
mod program;
mod remove;
mod runtimes;
mod signals;
mod standard_names;
pub mod upkeep;

use std::fs;
use std::path::{Path, PathBuf};

use apply::Outcome;
pub use drivers::{Podman, has_docker};
pub use error::Error;
use error::Result;
pub use notice::{Action, Change, Files, Notice, Report};
pub use options::{NewFile, Options};
use plan::Content;
use program::Program;
use runtimes::Directories;
pub use runtimes::{find_in_path, installed_plugins, resolve};

const EXAMPLE_CONFLIST: &str = include_str!("../../../conf/10-heddle.conflist");
const CONFLIST_NAME: &str = "10-heddle.conflist";
/// The extensions of network configurations (libcni, `ConfFiles`).
const CONF_EXTENSIONS: [&str; 3] = ["conf", "conflist", "json"];

/// Installs or uninstalls, as the options say. A failed installation is rolled back.
///
/// # Errors
/// The first error, with a remedy.
pub fn run(options: &Options, report: Report) -> Result<()> {
    if options.uninstall {
        return uninstall(options, report);
    }
    let program = Program::read(options.from.as_deref())?;
    for directories in runtimes::directories(options)? {
        let Directories { bin, reasons, .. } = directories.clone();
        report(&Notice::PluginDir(bin, reasons));
        let launcher = launcher(&directories.bin, options);
        let files = files(&directories, &program, launcher.as_deref());
        apply::install(&directories, &files, options, report)?;
        if let Some(conf) = &directories.conf {
            report_preceding_conf(conf, report);
        }
    }
    let daemon_dir = options.daemon_dir.as_deref();
    let daemon = daemon_dir.map(|dir| install_daemon(dir, options, report));
    let daemon = daemon.transpose()?;
    if options.bin_dir.is_none() {
        drivers::install(&program, options, report)?;
    }
    match daemon {
        Some(Outcome::New) => report(&Notice::ConfigureDaemon),
        Some(Outcome::Updated) => report(&Notice::RestartDaemon),
        Some(Outcome::Unchanged) | None => {}
    }
    if !options.dry_run {
        match kernel::missing_features() {
            None => report(&Notice::KernelNotChecked),
            Some(missing) => missing
                .into_iter()
                .for_each(|feature| report(&Notice::MissingFeature(feature))),
        }
    }
    Ok(())
}

fn install_daemon(dir: &Path, options: &Options, report: Report) -> Result<Outcome> {
    let directories = Directories {
        bin: resolve(dir)?,
        ..Directories::default()
    };
    let files = options.daemon_files.iter();
    let files: Vec<_> = files
        .map(|file| (file.path.clone(), Content::file(&file.bytes, file.mode)))
        .collect();
    apply::install(&directories, &files, options, report)
}

/// Whether an installation left its manifest in this directory.
pub fn is_installed(dir: &Path) -> bool {
    dir.join(manifest::NAME).exists()
}

/// A launcher contains the path by which the runtime knows the directory. Only `--bin-dir` can name another one.
fn launcher(bin: &Path, options: &Options) -> Option<String> {
    if options.bin_dir.is_some() && standard_names::may_have_another_path(bin) {
        return None;
    }
    standard_names::launcher_in(bin)
}

/// The files of the program, and with `--with-conf` the configuration.
fn files<'a>(
    directories: &Directories,
    program: &'a Program,
    launcher: Option<&'a str>,
) -> Vec<(PathBuf, Content<'a>)> {
    let mut files = plan::plugin_files(&directories.bin, program, launcher);
    files.extend(directories.conf.as_ref().map(|conf| {
        let content = Content::file(EXAMPLE_CONFLIST.as_bytes(), 0o644);
        (conf.join(CONFLIST_NAME), content)
    }));
    files
}

/// Runtimes use the configuration whose name sorts first.
fn report_preceding_conf(conf: &Path, report: Report) {
    let entries = fs::read_dir(conf).into_iter().flatten().flatten();
    let names = entries.map(|entry| PathBuf::from(entry.file_name()));
    let first = names
        .filter(|name| {
            let extension = name.extension().and_then(|extension| extension.to_str());
            extension.is_some_and(|extension| CONF_EXTENSIONS.contains(&extension))
        })
        .min();
    if let Some(first) = first.filter(|first| first.as_os_str() < CONFLIST_NAME) {
        report(&Notice::PrecedingConf(conf.join(first)));
    }
}

/// Uninstalls from `--bin-dir`; or from all directories in which plugins may be installed and from those of drivers and daemon, and restores the
/// node.
fn uninstall(options: &Options, report: Report) -> Result<()> {
    let mut found = options.bin_dir.is_none() && node::restore(options.dry_run, report)?;
    let daemon_dir = options.daemon_dir.as_deref().map(resolve).transpose()?;
    let drivers_dir = options
        .bin_dir
        .is_none()
        .then(|| resolve(drivers::DIR.as_ref()));
    let dirs = runtimes::bin_dirs(options)?.into_iter();
    for bin in dirs.chain(drivers_dir.transpose()?).chain(daemon_dir) {
        found |= remove::uninstall(&bin, options.dry_run, report)?;
    }
    if !found {
        report(&Notice::NothingToRemove(options.bin_dir.clone()));
    }
    Ok(())
}
