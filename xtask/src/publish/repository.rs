//! The tag of a release, and its files in the project's repository on GitHub.
use std::fs;

use anyhow::{Context, ensure};

use super::check_all_architectures_built;
use crate::destination::{Destination, repository, repository_url, variable};
use crate::release::{NOTES, SCRIPT, changelog, url_assignment};
use crate::shell::Shell;
use crate::{Result, VERSION};

const NO_ADDRESS: &str =
    "the project has no public address: set `repository` in Cargo.toml to that of its repository";

/// Fails unless the tag in `TAG` can be published from this tree.
pub fn check_tag() -> Result {
    let tag = variable("TAG").with_context(|| format!("TAG is not set: write TAG=v{VERSION}"))?;
    ensure!(
        tag == format!("v{VERSION}"),
        "TAG is {tag}, but the version in Cargo.toml is {VERSION}: use the tag v{VERSION}, or change the version"
    );
    let (title, _) = changelog()?;
    ensure!(
        title.split(' ').next() == Some(VERSION),
        "the first section of CHANGELOG.md is {title:?}: add one for {VERSION}"
    );
    repository().context(NO_ADDRESS).map(drop)
}

/// Creates the release of the version's tag, with all files. gh makes it public after the last
/// upload.
pub fn upload(destination: &Destination) -> Result {
    let repository = repository().context(NO_ADDRESS)?;
    let url = repository_url().context(NO_ADDRESS)?;
    check_all_architectures_built(destination)?;
    let script = fs::read_to_string(destination.directory().join(SCRIPT));
    ensure!(
        script.is_ok_and(|text| text.contains(&url_assignment(&url))),
        "{} does not download from {url}: run `make release` without RELEASE_URL",
        destination.relative_path(SCRIPT)
    );

    let tag = format!("v{VERSION}");
    let shell = Shell::default();
    let mut gh = shell.command("gh");
    gh.args(["release", "create", &tag, "--verify-tag"]);
    gh.args(["--repo", repository, "--title", &tag]);
    gh.args(["--notes-file", &destination.relative_path(NOTES)]);
    if VERSION.contains('-') {
        gh.arg("--prerelease");
    }
    for entry in fs::read_dir(destination.directory())? {
        gh.arg(entry?.path());
    }
    shell.run(&mut gh).with_context(|| {
        format!("cannot create the release {tag} in {repository}: push the tag, and set GH_TOKEN")
    })?;
    println!("uploaded the files to {url}");
    Ok(())
}
