//! `cargo xtask`: what the targets in `packaging/release.mk` do after they have built the programs.
use std::env;
use std::env::consts::ARCH;
use std::process::ExitCode;

use anyhow::bail;
use xtask::destination::Destination;
use xtask::{Result, dist, oci, publish, release};

const USAGE: &str = "usage: cargo xtask COMMAND
  image           dist/heddle-image.tar
  packages        the archive and the packages for this architecture, in dist/release
  release         all files of a release, for each architecture with programs in dist
  check-tag       fails unless the tag $TAG can be published
  check-registry  fails unless $REGISTRY is the name of a registry
  publish         pushes the image and the chart in dist/release to $REGISTRY
  upload          creates a release with the files in dist/release in the project's repository";

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result {
    let image = dist::workspace().join("dist/heddle-image.tar");
    let destination = Destination::from_environment;
    match &*env::args().skip(1).collect::<Vec<_>>().join(" ") {
        "image" => oci::write_heddle(&image, &[ARCH]),
        "packages" => release::pack(&destination()?, &[ARCH], None),
        "release" => {
            let destination = destination()?;
            let architectures = dist::built_architectures();
            oci::write_heddle(&image, &architectures)?;
            release::pack(&destination, &architectures, Some(&image))
        }
        "check-tag" => publish::check_tag(),
        "check-registry" => destination()?.registry().map(drop),
        "publish" => publish::push(&destination()?),
        "upload" => publish::upload(&destination()?),
        _ => bail!("{USAGE}"),
    }
}
