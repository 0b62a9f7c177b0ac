//! `heddle install`.

use std::path::PathBuf;

use clap::Args;
use cli_common::output::Result;
use host_setup::{Settings, location};

use super::documents;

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
    /// Installation prefix for --daemon
    #[arg(long, value_name = "DIR", default_value = location::DEFAULT_PREFIX)]
    prefix: PathBuf,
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
    pub async fn run(self, settings: &Settings) -> Result {
        let install = host_setup::Install {
            from: self.from,
            bin_dir: self.bin_dir,
            conf_dir: self.conf_dir,
            with_conf: self.with_conf,
            daemon: self.daemon,
            prefix: self.prefix,
            replace: self.replace,
            dry_run: self.dry_run,
            uninstall: self.uninstall,
            documents: documents::installed,
        };
        install.run(settings).await
    }
}
