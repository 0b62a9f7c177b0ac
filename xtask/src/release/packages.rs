//! The Debian package and the RPM package. Their scripts and descriptions are in `packaging/`.
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use super::{KUBECTL_PLUGIN, signature};
use crate::dist::{debian_name, shipped, shipped_for, workspace};
use crate::shell::{Shell, copy, create_directory, write};
use crate::{Result, VERSION};

/// Without `__os_install_post`, which would change the programs. The other macros make the result
/// reproducible.
const RPM_MACROS: [&str; 6] = [
    "__os_install_post %{nil}",
    "_build_id_links none",
    "_binary_payload w7.xzdio",
    "_buildhost localhost",
    "use_source_date_epoch_as_buildtime 1",
    "clamp_mtime_to_source_date_epoch 1",
];

pub(super) fn debian(shell: &Shell, architecture: &str, work: &Path, output: &Path) -> Result {
    let root = work.join(format!("deb-{architecture}"));
    tree(shell, architecture, &root, "vendor-completions")?;
    let packaging = workspace().join("packaging");
    let architecture = debian_name(architecture);
    let control = fs::read_to_string(packaging.join("control"))?
        .replace("@VERSION@", &package_version(VERSION))
        .replace("@ARCHITECTURE@", architecture)
        .replace("@SIZE@", &(size(&root)? / 1024).to_string());
    let metadata = root.join("DEBIAN");
    write(&metadata.join("control"), control, 0o644)?;
    for script in ["postinst", "prerm", "postrm"] {
        copy(&packaging.join(script), &metadata.join(script), 0o755)?;
    }
    let file = output.join(format!("heddle_{VERSION}_{architecture}.deb"));
    let mut dpkg = shell.command("dpkg-deb");
    dpkg.args(["--root-owner-group", "-Zxz", "--build"]);
    shell.run(dpkg.arg(root).arg(file)).map(drop)
}

pub(super) fn rpm(shell: &Shell, architecture: &str, work: &Path, output: &Path) -> Result {
    let mut search = shell.command("sh");
    if shell
        .run(search.args(["-c", "command -v rpmbuild"]))
        .is_err()
    {
        println!(
            "skipped: the RPM package for {architecture}: rpmbuild is not installed (apt-get install rpm)"
        );
        return Ok(());
    }
    let root = work.join(format!("rpm-{architecture}"));
    tree(shell, architecture, &root, "site-functions")?;
    let name = format!("heddle-{VERSION}-1.{architecture}.rpm");
    let places = [
        format!("heddle_version {}", package_version(VERSION)),
        format!("_rpmfilename {name}"),
        format!("tree {}", root.display()),
        format!("scripts {}/packaging", workspace().display()),
        format!("_topdir {}/rpmbuild", work.display()),
        format!("_rpmdir {}", output.display()),
    ];
    let mut rpmbuild = shell.command("rpmbuild");
    rpmbuild.args(["-bb", "--quiet", "--target"]);
    rpmbuild.arg(format!("{architecture}-linux"));
    for definition in places.iter().map(String::as_str).chain(RPM_MACROS) {
        rpmbuild.args(["--define", definition]);
    }
    shell.run(rpmbuild.arg("packaging/heddle.spec"))?;
    signature::sign_rpm(shell, &output.join(name))
}

/// For dpkg and rpm, a hyphen starts the package's revision, and a tilde sorts before the release.
/// The names of the files keep the hyphen, because GitHub renames a file with a tilde.
fn package_version(version: &str) -> String {
    version.replace('-', "~")
}

/// Creates the files of a package in `root`. The distributions have different directories for the
/// completions of zsh.
fn tree(shell: &Shell, architecture: &str, root: &Path, zsh_directory: &str) -> Result {
    let usr = root.join("usr");
    for (program, directory) in [("heddle", "bin"), ("heddle-cni", "lib/heddle")] {
        let file = shipped_for(architecture, program)?;
        copy(&file, &usr.join(directory).join(program), 0o755)?;
    }
    symlink("heddle", usr.join("bin").join(KUBECTL_PLUGIN))?;
    for name in [
        "heddle.service",
        "heddle-early.service",
        "heddle-docker.service",
    ] {
        let unit = fs::read_to_string(workspace().join("conf").join(name))?;
        let unit = unit.replace("/usr/local/bin/", "/usr/bin/");
        write(&usr.join("lib/systemd/system").join(name), unit, 0o644)?;
    }
    let (heddle, share) = (shipped("heddle")?, usr.join("share"));
    let manual = share.join("man/man1");
    create_directory(&manual)?;
    shell.run(shell.command(&heddle).arg("man").arg(&manual))?;
    for page in fs::read_dir(manual)?.collect::<Vec<_>>() {
        shell.compress(&page?.path())?;
    }
    for (name, file) in [
        ("bash", "bash-completion/completions/heddle"),
        ("fish", "fish/vendor_completions.d/heddle.fish"),
        ("zsh", &format!("zsh/{zsh_directory}/_heddle")),
    ] {
        let script = shell.run(shell.command(&heddle).args(["completion", name]))?;
        write(&share.join(file), script, 0o644)?;
    }
    let documents = share.join("doc/heddle");
    for (file, name) in [("LICENSE", "copyright"), ("CHANGELOG.md", "changelog")] {
        copy(&workspace().join(file), &documents.join(name), 0o644)?;
    }
    shell.compress(&documents.join("changelog"))
}

/// The bytes of all files at and below `path`.
fn size(path: &Path) -> Result<u64> {
    if !path.is_dir() {
        return Ok(path.symlink_metadata()?.len());
    }
    fs::read_dir(path)?.map(|entry| size(&entry?.path())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_candidate_version_sorts_before_its_release() {
        assert_eq!(package_version("1.0.0-rc.1"), "1.0.0~rc.1");
        assert_eq!(package_version("1.0.0"), "1.0.0");
    }
}
