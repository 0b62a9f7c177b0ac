//! `cargo xtask`: what `make image`, `make packages` and `make release` do after they have built the programs.
use std::env;
use std::env::consts::ARCH;
use std::process::ExitCode;

use anyhow::bail;
use xtask::{Result, dist, oci, release};

const USAGE: &str = "usage: cargo xtask image | packages | release
  image     dist/heddle-image.tar
  packages  the archive and the packages for this architecture, in dist/release
  release   the same and the image, for each architecture with programs in dist";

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
    match &*env::args().skip(1).collect::<Vec<_>>().join(" ") {
        "image" => oci::write_heddle(&image, &[ARCH]),
        "packages" => release::pack(&[ARCH], None),
        "release" => {
            let others = ["x86_64", "aarch64"].into_iter();
            let built = |other: &&str| *other != ARCH && dist::shipped_for(other, "heddle").is_ok();
            let architectures: Vec<_> = [ARCH].into_iter().chain(others.filter(built)).collect();
            oci::write_heddle(&image, &architectures)?;
            release::pack(&architectures, Some(&image))
        }
        _ => bail!("{USAGE}"),
    }
}
