//! Pushes the image with skopeo, and the chart with Helm.
use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};

use super::check_all_architectures_built;
use super::login::Login;
use crate::destination::Destination;
use crate::dist::{ARCHITECTURES, debian_name};
use crate::release::{CHART, IMAGE, MANIFEST};
use crate::{Result, VERSION};

const REMEDY: &str = "check REGISTRY, and log in or set REGISTRY_USER and REGISTRY_PASSWORD";

/// Pushes the image for all architectures, and then the chart that names it. It can be repeated.
pub fn push(destination: &Destination) -> Result {
    let registry = destination.registry()?;
    let image = registry.image();
    check_all_architectures_built(destination)?;
    check_manifest_names_image(destination, &image)?;
    let login = Login::new(registry)?;
    // skopeo ends a path at the first colon, which that of the workspace may contain.
    let source = format!("oci-archive:{}", destination.relative_path(IMAGE));
    let target = format!("docker://{image}");
    check_no_conflicting_image(&login, &source, &target)?;

    let mut skopeo = login.command("skopeo");
    skopeo.args(["copy", "--all", "--retry-times=3", &source, &target]);
    login
        .run(&mut skopeo)
        .with_context(|| format!("cannot push {image}: {REMEDY}"))?;
    println!("pushed {image} for {}", ARCHITECTURES.join(" and "));

    let charts = registry.charts();
    let mut helm = login.command("helm");
    helm.args(["push", &destination.relative_path(CHART), &charts]);
    login
        .run(&mut helm)
        .with_context(|| format!("cannot push the chart to {charts}: {REMEDY}"))?;
    println!("pushed {charts}/heddle in version {VERSION}");
    Ok(())
}

/// Manifest and chart get the name of the image when they are packed.
fn check_manifest_names_image(destination: &Destination, image: &str) -> Result {
    let file = destination.relative_path(MANIFEST);
    let manifest = fs::read_to_string(destination.directory().join(MANIFEST));
    ensure!(
        manifest.is_ok_and(|text| text.contains(&format!("image: {image}\n"))),
        "{file} does not name the image {image}: run `make release` with the same REGISTRY"
    );
    Ok(())
}

/// Nodes never pull a tag again, so after its replacement a cluster would run different programs
/// under one name. The configuration of an image has the digests of its files and, unlike its
/// manifest, does not depend on their compression.
fn check_no_conflicting_image(login: &Login, source: &str, target: &str) -> Result {
    for architecture in ARCHITECTURES {
        let published = configuration(login, target, architecture).output()?;
        // Registries report a missing image in various ways. Any other cause also fails the push.
        if !published.status.success() {
            continue;
        }
        let packed = login.run(&mut configuration(login, source, architecture))?;
        ensure!(
            published.stdout == packed.as_bytes(),
            "{} exists with other content: raise the version, or delete that image if nobody uses it",
            target.trim_start_matches("docker://")
        );
    }
    Ok(())
}

fn configuration(login: &Login, image: &str, architecture: &str) -> Command {
    let mut skopeo = login.command("skopeo");
    skopeo.args(["--override-arch", debian_name(architecture)]);
    skopeo.args(["inspect", "--config", "--raw", image]);
    skopeo
}
