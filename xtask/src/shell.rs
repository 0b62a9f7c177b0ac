//! Programs and files, independent of the time and of the caller's umask.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, ffi::OsStr};

use anyhow::{Context, ensure};

use crate::Result;
use crate::dist::workspace;

/// dpkg-deb and rpmbuild read the time of all files from this variable.
const TIME: &str = "SOURCE_DATE_EPOCH";

/// Runs programs in the top directory of the repository.
#[derive(Debug, Default)]
pub(crate) struct Shell {
    time: String,
}

impl Shell {
    /// With the time of the last commit, unless [`TIME`] is set.
    pub(crate) fn new() -> Result<Shell> {
        let time = env::var(TIME).or_else(|_| {
            let shell = Shell::default();
            let time = shell.run(shell.command("git").args(["log", "-1", "--format=%ct"]));
            time.with_context(|| format!("without the history of git, set {TIME}"))
        })?;
        Ok(Shell {
            time: time.trim().to_owned(),
        })
    }

    pub(crate) fn time(&self) -> &str {
        &self.time
    }

    #[allow(clippy::disallowed_methods, reason = "no part of the product")]
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"umask 022 && exec "$0" "$@""#]);
        command.arg(program).current_dir(workspace());
        command.env(TIME, &self.time);
        command
    }

    /// Returns the standard output.
    pub(crate) fn run(&self, command: &mut Command) -> Result<String> {
        let output = command.stderr(Stdio::inherit()).output()?;
        let program = command.get_args().nth(2).unwrap_or_default().display();
        ensure!(output.status.success(), "{program}: {}", output.status);
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Writes `NAME.tar.gz` to `output`, with the directory `name` of `work`.
    pub(crate) fn pack(&self, work: &Path, name: &str, output: &Path) -> Result {
        let file = output.join(format!("{name}.tar"));
        let mut tar = self.command("tar");
        tar.args(
            "--create --sort=name --owner=0 --group=0 --numeric-owner --mode=go=rX".split(' '),
        );
        tar.arg(format!("--mtime=@{}", self.time()));
        tar.arg("--file").arg(&file);
        self.run(tar.arg("--directory").arg(work).arg(name))?;
        self.compress(&file)
    }

    /// Replaces a file by `FILE.gz`.
    pub(crate) fn compress(&self, file: &Path) -> Result {
        let mut gzip = self.command("gzip");
        self.run(gzip.args(["--no-name", "--best"]).arg(file))?;
        Ok(())
    }
}

/// Creates the missing directories, too.
pub(crate) fn write(file: &Path, content: impl AsRef<[u8]>, mode: u32) -> Result {
    create_directory(&file.with_file_name(""))?;
    fs::write(file, content).with_context(|| file.display().to_string())?;
    Ok(fs::set_permissions(file, Permissions::from_mode(mode))?)
}

pub(crate) fn copy(from: &Path, to: &Path, mode: u32) -> Result {
    let content = fs::read(from).with_context(|| from.display().to_string())?;
    write(to, content, mode)
}

pub(crate) fn create_directory(directory: &Path) -> Result {
    if let (false, Some(parent)) = (directory.exists(), directory.parent()) {
        create_directory(parent)?;
        fs::create_dir(directory).with_context(|| directory.display().to_string())?;
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    Ok(())
}
