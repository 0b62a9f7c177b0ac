//! Publishes the files that `release` has packed: image and chart in an OCI registry, and all files
//! as a release of the repository.
mod login;
mod registry;
mod repository;

use anyhow::ensure;

pub use registry::push;
pub use repository::{check_tag, upload};

use crate::Result;
use crate::destination::Destination;
use crate::dist::ARCHITECTURES;
use crate::release::archive_name;

/// A published version stays as it is, so a missing architecture could not be added later.
fn check_all_architectures_built(destination: &Destination) -> Result {
    for architecture in ARCHITECTURES {
        let name = format!("{}.tar.gz", archive_name(architecture));
        ensure!(
            destination.directory().join(&name).is_file(),
            "{} does not exist, so the release lacks {architecture}: run `make release-deps release`",
            destination.relative_path(&name)
        );
    }
    Ok(())
}
