//! The files of a release, in `dist/release`. The same programs and the same commit result in the
//! same bytes.
mod krew;
mod kubernetes;
mod packages;
mod signature;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, ensure};

use crate::destination::Destination;
use crate::dist::{shipped_for, workspace};
use crate::shell::{Shell, copy, write};
use crate::{Result, VERSION, oci};

pub(crate) const CHART: &str = concat!("heddle-", env!("CARGO_PKG_VERSION"), "-chart.tgz");
pub(crate) const IMAGE: &str = concat!("heddle-", env!("CARGO_PKG_VERSION"), "-image.tar");
pub(crate) const MANIFEST: &str = "heddle.yaml";
pub(crate) const NOTES: &str = "release-notes.md";
pub(crate) const SCRIPT: &str = "install.sh";
/// A link to `heddle`, by which kubectl finds it.
const KUBECTL_PLUGIN: &str = "kubectl-heddle";

/// Writes an archive with `install.sh`, a Debian package and an RPM package for each architecture,
/// the kubectl plugin, the lists of dependencies, the release notes and `SHA256SUMS`. With a
/// container image, it adds that, its manifest and chart, and the script for downloads.
pub fn pack(destination: &Destination, architectures: &[&str], image: Option<&Path>) -> Result {
    let shell = Shell::new()?;
    let url = destination.url.as_deref();
    let output = destination.directory();
    // The trees of files before they are packed.
    let work = output.with_extension("work");
    for directory in [&output, &work] {
        if directory.exists() {
            fs::remove_dir_all(directory)?;
        }
        fs::create_dir_all(directory)?;
    }
    for architecture in architectures {
        archive(&shell, architecture, &work, &output)?;
        packages::debian(&shell, architecture, &work, &output)?;
        packages::rpm(&shell, architecture, &work, &output)?;
    }
    krew::pack(&shell, url, &work, &output)?;
    if let Some(image) = image {
        copy(image, &output.join(IMAGE), 0o644)?;
        kubernetes::manifest(&destination.image(), &output)?;
        kubernetes::chart(&shell, &destination.image(), &work, &output)?;
        download_script(url, &output)?;
    }
    fs::remove_dir_all(work)?;
    for name in ["heddle.cdx.json", "heddle-cni.cdx.json"] {
        let list = workspace().join("dist").join(name);
        if list.exists() {
            copy(&list, &output.join(name), 0o644)?;
        }
    }
    let (_, notes) = changelog()?;
    write(&output.join(NOTES), notes, 0o644)?;
    let sums = checksums(&output)?;
    print!("{sums}");
    write(&output.join("SHA256SUMS"), sums, 0o644)
}

fn archive(shell: &Shell, architecture: &str, work: &Path, output: &Path) -> Result {
    let name = archive_name(architecture);
    let root = work.join(&name);
    for program in ["heddle", "heddle-cni"] {
        let file = shipped_for(architecture, program)?;
        copy(&file, &root.join("dist").join(program), 0o755)?;
    }
    symlink("heddle", root.join("dist").join(KUBECTL_PLUGIN))?;
    let files = "install.sh README.md CHANGELOG.md LICENSE conf docs examples".split(' ');
    shell.run(shell.command("cp").arg("-R").args(files).arg(&root))?;
    shell.pack(work, &name, output)
}

/// The name of an archive without its extension, which is also that of its directory.
pub fn archive_name(architecture: &str) -> String {
    format!("heddle-{VERSION}-{architecture}")
}

/// Writes the copy of `install.sh` that downloads from the address of the release.
fn download_script(url: Option<&str>, output: &Path) -> Result {
    let Some(url) = url else {
        println!(
            "skipped: {SCRIPT} for downloads: neither `repository` in Cargo.toml nor RELEASE_URL is set"
        );
        return Ok(());
    };
    let script = fs::read_to_string(workspace().join(SCRIPT))?;
    let empty = url_assignment("");
    ensure!(script.contains(&empty), "{SCRIPT} has no line {empty}");
    let script = script.replacen(&empty, &url_assignment(url), 1);
    write(&output.join(SCRIPT), script, 0o755)
}

/// The statement of `install.sh` that names the address of the release.
pub(crate) fn url_assignment(url: &str) -> String {
    format!("release_url='{url}'")
}

/// The title and the text of the first section of the changelog.
pub(crate) fn changelog() -> Result<(String, String)> {
    let changelog = fs::read_to_string(workspace().join("CHANGELOG.md"))?;
    let section = changelog.split("\n## ").nth(1);
    let (title, text) = section
        .and_then(|section| section.split_once('\n'))
        .context("CHANGELOG.md has no section")?;
    Ok((title.to_owned(), text.to_owned()))
}

/// In the format of sha256sum(1).
fn checksums(directory: &Path) -> Result<String> {
    let mut entries = fs::read_dir(directory)?.collect::<std::io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    let line = |entry: fs::DirEntry| {
        let sum = oci::sha256(&fs::read(entry.path())?);
        Ok(format!("{sum}  {}\n", entry.file_name().display()))
    };
    entries.into_iter().map(line).collect()
}
