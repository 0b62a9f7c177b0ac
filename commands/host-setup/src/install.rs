//! `heddle install`, and the installation step of `init`, `join` and `upgrade`.

mod daemon_files;
pub mod next_step;
mod node;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Result, print, print_error};
use installer::{Files, Notice, Options};
use node_api::escape;

pub use self::daemon_files::Documents;
use self::daemon_files::daemon_files;
use crate::cleanup::remove_daemon_objects;
use crate::settings::Settings;
use crate::systemd::UNIT_DIRECTORY;
use crate::verbosity::Verbosity;
use crate::{location, old_release};

#[derive(Debug, Args)]
#[command(after_help = "\
Installs each plugin as heddle-NAME, and also as NAME unless another file has this name. \
DIR/.heddle.manifest lists the installed files. Without --bin-dir, the command also adds the \
network heddle to podman 5 and Docker, if they are installed. --daemon also installs the systemd \
unit, /etc/heddle/heddle.toml with a new key, completion scripts and man pages. --uninstall keeps \
configuration directories, and files that were modified after installation. Exits with 1 on an \
error, and with 2 on invalid arguments.")]
pub struct Install {
    /// Plugin binary to install [default: heddle-cni next to this binary, or the one that was
    /// installed with it]
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Plugin directory [default: the directory of each detected runtime, or /opt/cni/bin]
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Network configuration directory [default: the directory of each detected runtime, or
    /// /etc/cni/net.d]
    #[arg(long, value_name = "DIR")]
    conf_dir: Option<PathBuf>,
    /// Also install the example 10-heddle.conflist; not needed with the daemon, which writes its
    /// own
    #[arg(long)]
    with_conf: bool,
    /// Also install this binary as DIR/bin/heddle, with the files that the daemon needs
    #[arg(long)]
    daemon: bool,
    /// Installation prefix for --daemon [default: /usr/local, or /opt if that is read-only]
    #[arg(long, value_name = "DIR")]
    prefix: Option<PathBuf>,
    /// Replace existing plugins of the same name, and back each up as NAME.before-heddle
    #[arg(long)]
    replace: bool,
    /// Show what would change, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Remove the installed files and everything that the plugins and the daemon created on this
    /// node, and restore the backups; with --bin-dir, remove only the files in that directory
    #[arg(long)]
    uninstall: bool,
}

impl Install {
    pub async fn run(self, settings: &Settings, documents: Documents) -> Result {
        if self.daemon && !self.uninstall {
            old_release::check_before_install(settings).await?;
        }
        let options = self.options(settings, documents)?;
        // The installer removes only files, so first remove what the daemon created on the node. Do
        // that only if Heddle installed the daemon, as a manifest in the daemon's directory shows.
        let removes_daemon = options.uninstall
            && !options.dry_run
            && options
                .daemon_dir
                .as_deref()
                .is_some_and(installer::is_installed);
        if removes_daemon {
            for line in remove_daemon_objects(settings).await? {
                print(&line)?;
            }
        }
        // Don't print the installer's advice to configure or restart the daemon yet. That advice
        // applies only to a host in a cluster, and must be printed last.
        let mut step_of_node = None;
        run_installer(&options, |notice| {
            let is_step = matches!(notice, Notice::ConfigureDaemon | Notice::RestartDaemon);
            if is_step {
                step_of_node = Some(notice.to_string());
            }
            !is_step
        })?;
        if let Some(step) = next_step::for_new_host(&options, &settings.config).or(step_of_node) {
            print(&escape(&step))?;
        }
        Ok(ExitCode::SUCCESS)
    }

    fn options(self, settings: &Settings, documents: Documents) -> Result<Options> {
        let prefix = self.prefix.as_deref().unwrap_or(location::default_prefix());
        let prefix = installer::resolve(prefix)?;
        // `--uninstall` also removes the daemon, unless `--bin-dir` limits it to one plugin
        // directory.
        let with_daemon = self.daemon || (self.uninstall && self.bin_dir.is_none());
        Ok(Options {
            from: self.from.or_else(node::plugins_of_installed_program),
            bin_dir: self.bin_dir,
            conf_dir: self.conf_dir,
            with_conf: self.with_conf,
            conflist: conflist(settings),
            daemon_dir: with_daemon.then(|| prefix.join("bin")),
            daemon_files: if self.daemon && !self.uninstall {
                daemon_files(&prefix, documents)?
            } else {
                Vec::new()
            },
            replace: self.replace,
            dry_run: self.dry_run,
            uninstall: self.uninstall,
            ..Options::default()
        })
    }
}

/// Installs whatever this machine needs to be a node, printing only changes and problems. Used by
/// `heddle init` and `heddle join`, which write the configuration themselves.
pub fn install_node(settings: &Settings, documents: Documents, verbosity: Verbosity) -> Result<()> {
    let options = Options {
        conflist: conflist(settings),
        ..node::options(documents)?
    };
    install_and_summarise(&options, verbosity)?;
    if let Some(note) = options.daemon_dir.as_deref().and_then(next_step::path_note) {
        print(&note)?;
    }
    Ok(())
}

/// The units, plugins and drivers that [`install_node`] would write. `installed` is the path of the
/// installed `heddle`, which must be the same build as this binary.
pub fn missing_files(settings: &Settings, installed: &Path) -> Result<Vec<Files>> {
    let options = Options {
        conflist: conflist(settings),
        ..node::options_of_check(installed)?
    };
    let mut missing = Vec::new();
    installer::run(&options, &mut |notice| {
        if let Notice::Planned(change) = notice {
            missing.push(change.files.clone());
        }
    })?;
    Ok(missing)
}

/// Replaces the `installed` binary with this one, and the plugins with `plugins`.
pub fn replace_node(
    settings: &Settings,
    installed: &Path,
    plugins: PathBuf,
    documents: Documents,
    verbosity: Verbosity,
) -> Result<()> {
    let prefix = location::prefix(installed).unwrap_or(location::default_prefix());
    let options = Options {
        conflist: conflist(settings),
        ..node::options_for(prefix, plugins, documents)?
    };
    if location::installed_plugins().is_err() {
        print_error(
            "warning: Heddle's plugins are in none of the usual directories: if you installed them with --bin-dir, also run `heddle install --bin-dir DIR`",
        );
    }
    install_and_summarise(&options, verbosity)?;
    // Also update our plugins in directories that none of the detected runtimes uses. A failure
    // there must not block the upgrade.
    if let Err(error) = installer::update_leftover_plugins(&options, &mut |_notice| ()) {
        print_error(&format!("warning: {error}"));
    }
    for file in &options.daemon_files {
        let is_unit = file.path.starts_with(UNIT_DIRECTORY);
        if is_unit && fs::read(&file.path).is_ok_and(|bytes| bytes != file.bytes) {
            print_error(&format!(
                "warning: {} was edited, so it was not updated: move your changes to a drop-in, delete the file, and run `heddle install --daemon`",
                file.path.display()
            ));
        }
    }
    Ok(())
}

/// Runs the installer, and prints its warnings and a one-line summary of the changes. With
/// `--verbose`, also prints each change.
fn install_and_summarise(options: &Options, verbosity: Verbosity) -> Result<()> {
    let mut has_changed = false;
    run_installer(options, |notice| match notice {
        Notice::Done(_) => {
            has_changed = true;
            verbosity.verbose
        }
        _ => matches!(
            notice,
            Notice::ReadOnly(_) | Notice::PrecedingConf(_) | Notice::MissingFeature(_)
        ),
    })?;
    if has_changed {
        print(concat!("installed Heddle ", env!("CARGO_PKG_VERSION")))?;
    }
    Ok(())
}

/// Runs the installer, and prints the notices that `is_printed` selects.
pub fn run_installer(options: &Options, mut is_printed: impl FnMut(&Notice) -> bool) -> Result<()> {
    // A failure to print must not interrupt the installation, so remember the first print error and
    // return it at the end.
    let mut output = Ok(());
    installer::run(options, &mut |notice| {
        if output.is_ok() && is_printed(notice) {
            output = print(&escape(&notice.to_string()));
        }
    })?;
    output
}

/// The path of the daemon's conflist. If the configuration is invalid, returns `None`, and the
/// installer uses the default path. An invalid configuration must not block the installation,
/// because the new version may accept it.
fn conflist(settings: &Settings) -> Option<PathBuf> {
    let config = settings.load_optional().ok()?;
    Some(config.conflist_path())
}
