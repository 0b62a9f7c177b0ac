//! The signature of an RPM package.
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Context;

use crate::Result;
use crate::destination::variable;
use crate::shell::{Shell, write};

const KEY: &str = "RPM_SIGNING_KEY";
/// The file for `rpm --import`.
const PUBLIC_KEY: &str = "RPM-GPG-KEY-heddle";

/// If [`KEY`] is set, signs the package and writes the public key beside it.
pub(super) fn sign_rpm(shell: &Shell, package: &Path) -> Result {
    let Some(key) = variable(KEY) else {
        return Ok(());
    };
    sign(shell, package, &key).with_context(|| {
        format!("cannot sign with {KEY}: set it to the output of `gpg --export-secret-keys --armor`, for a key without a passphrase")
    })
}

fn sign(shell: &Shell, package: &Path, key: &str) -> Result {
    // gpg's agent ends when this directory is deleted.
    let home = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?;
    let command = |program: &str| {
        let mut command = shell.command(program);
        command.env("GNUPGHOME", home.path());
        command
    };
    let file = home.path().join("key.asc");
    write(&file, key, 0o600)?;
    shell.run(
        command("gpg")
            .args(["--batch", "--quiet", "--import"])
            .arg(file),
    )?;
    let keys = shell.run(command("gpg").args(["--list-secret-keys", "--with-colons"]))?;
    let fingerprint = keys
        .lines()
        .find_map(|line| line.strip_prefix("fpr:"))
        .context("it has no secret key")?;
    // Debian 12's rpm expects /usr/bin/gpg2, and does not search the PATH.
    let gpg = shell.run(command("sh").args(["-c", "command -v gpg"]))?;
    let program = format!("__gpg {}", gpg.trim());
    let name = format!("_gpg_name {}", fingerprint.trim_matches(':'));
    shell.run(
        command("rpmsign")
            .args(["--define", &program, "--define", &name, "--addsign"])
            .arg(package),
    )?;
    let public = shell.run(command("gpg").args(["--export", "--armor"]))?;
    write(&package.with_file_name(PUBLIC_KEY), public, 0o644)
}
