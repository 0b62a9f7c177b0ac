//! The files of a release, in `dist/release`. The same programs and the same commit result in the same bytes.
mod krew;
mod packages;
mod shell;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use shell::{Shell, copy, write};

use crate::dist::{shipped_for, workspace};
use crate::{Result, oci};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// A link to `heddle`, by which kubectl finds it.
const KUBECTL_PLUGIN: &str = "kubectl-heddle";
const OUTPUT: &str = "dist/release";
/// The trees of files before they are packed.
const WORK: &str = "dist/release.work";

/// Writes an archive with `install.sh`, a Debian package and an RPM package for each architecture, the kubectl plugin, the lists of dependencies,
/// the container image if there is one, the release notes and `SHA256SUMS`.
pub fn pack(architectures: &[&str], image: Option<&Path>) -> Result {
    let shell = Shell::new()?;
    let [output, work] = [OUTPUT, WORK].map(|name| workspace().join(name));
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
    krew::pack(&shell, &work, &output)?;
    fs::remove_dir_all(work)?;
    for name in ["heddle.cdx.json", "heddle-cni.cdx.json"] {
        let list = workspace().join("dist").join(name);
        if list.exists() {
            copy(&list, &output.join(name), 0o644)?;
        }
    }
    if let Some(image) = image {
        let name = format!("heddle-{VERSION}-image.tar");
        copy(image, &output.join(name), 0o644)?;
    }
    write(&output.join("release-notes.md"), notes()?, 0o644)?;
    let sums = checksums(&output)?;
    print!("{sums}");
    write(&output.join("SHA256SUMS"), sums, 0o644)
}

fn archive(shell: &Shell, architecture: &str, work: &Path, output: &Path) -> Result {
    let name = format!("heddle-{VERSION}-{architecture}");
    let root = work.join(&name);
    for program in ["heddle", "heddle-cni"] {
        let file = shipped_for(architecture, program)?;
        copy(&file, &root.join("dist").join(program), 0o755)?;
    }
    symlink("heddle", root.join("dist").join(KUBECTL_PLUGIN))?;
    let files = "install.sh README.md CHANGELOG.md LICENSE conf docs".split(' ');
    shell.run(shell.command("cp").arg("-R").args(files).arg(&root))?;
    shell.pack(work, &name, output)
}

/// The first section of the changelog, without its title.
fn notes() -> Result<String> {
    let changelog = fs::read_to_string(workspace().join("CHANGELOG.md"))?;
    let is_text = |line: &&str| !line.starts_with("## ");
    let section = changelog.lines().skip_while(is_text).skip(1);
    let lines = section.take_while(is_text);
    Ok(lines.flat_map(|line| [line, "\n"]).collect())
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
