//! flannel, installed by its own manifest `kube-flannel.yml` in a cluster of the lab.
//!
//! The images have the names from the manifest. They contain the programs that flannel's images
//! contain, from `make bench-peers` and from this machine.
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};

use super::{CLUSTER_CIDRS, Cluster};
use crate::oci::Image;
use crate::{Node, Result, find};

/// The reference plugins that a runtime and flannel's network configuration use.
const PLUGINS: [&str; 4] = ["bridge", "host-local", "loopback", "portmap"];
/// The commands that flanneld and shell scripts in its image use.
const COMMANDS: [&str; 11] = [
    "cat", "cp", "echo", "head", "mkdir", "rm", "sed", "sh", "sleep", "test", "tr",
];
const IPTABLES: [&str; 6] = [
    "iptables",
    "iptables-save",
    "iptables-restore",
    "ip6tables",
    "ip6tables-save",
    "ip6tables-restore",
];
/// The directory with iptables' extensions, below the one with the shared libraries.
const EXTENSIONS: &str = "xtables";

/// Imports the images and installs the reference plugins on all nodes. Returns the manifest with
/// the ranges of this cluster.
pub fn prepare(cluster: &Cluster) -> Result<String> {
    let dir = find::flannel()?;
    let manifest = fs::read_to_string(dir.join("kube-flannel.yml"))?;
    let names = manifest.lines().filter_map(|line| {
        let (_, image) = line.trim().split_once("image: ")?;
        Some(image)
    });
    let names: BTreeSet<&str> = names.collect();
    ensure!(
        names.len() == 2,
        "kube-flannel.yml has the images {names:?}"
    );
    let archives = tempfile::tempdir()?;
    for name in names {
        let image = match name.contains("cni-plugin") {
            true => plugin_image(&dir)?,
            false => daemon_image(&dir, cluster.control_plane.node())?,
        };
        let archive = archives.path().join("image.tar");
        image.write(&archive, name)?;
        for worker in &cluster.workers {
            worker.import_image(&archive)?;
        }
    }
    for worker in &cluster.workers {
        worker.install_reference_plugins(&PLUGINS)?;
    }
    configured(&manifest)
}

/// The manifest with both address families, and with a CNI version that the plugin supports.
fn configured(manifest: &str) -> Result<String> {
    let [v4, v6] = CLUSTER_CIDRS;
    let network = format!("\"Network\": \"{v4}\",");
    let both = format!("{network}\n      \"EnableIPv6\": true,\n      \"IPv6Network\": \"{v6}\",");
    let version = r#""cniVersion": "1.0.0""#;
    for part in [&network, version] {
        ensure!(manifest.contains(part), "kube-flannel.yml has no {part}");
    }
    let manifest = manifest.replace(&network, &both);
    Ok(manifest.replace(version, r#""cniVersion": "0.3.1""#))
}

fn plugin_image(dir: &Path) -> Result<Image> {
    let mut image = with_busybox()?;
    image
        .files
        .push(("flannel".to_owned(), fs::read(dir.join("flannel"))?, 0o755));
    Ok(image)
}

fn daemon_image(dir: &Path, node: &Node) -> Result<Image> {
    let mut image = with_busybox()?;
    let program = |name| find::program(name).with_context(|| format!("{name} is not installed"));
    let iptables = fs::canonicalize(program("iptables")?)?;
    let mut libraries = BTreeSet::new();
    for (file, path) in [
        (dir.join("flanneld"), "opt/bin/flanneld"),
        (dir.join("install-conf"), "opt/bin/install-conf"),
        (program("ip")?, "usr/sbin/ip"),
        (program("nft")?, "usr/sbin/nft"),
        (iptables, "usr/sbin/iptables"),
    ] {
        libraries.extend(libraries_of(&file, node)?);
        image.files.push((path.to_owned(), fs::read(file)?, 0o755));
    }
    let names = IPTABLES.iter().filter(|name| **name != "iptables");
    image
        .links
        .extend(names.map(|name| (format!("usr/sbin/{name}"), "iptables".to_owned())));
    let mut of_iptables = libraries.iter().filter(|path| path.contains("libxtables"));
    let xtables = of_iptables
        .next()
        .context("iptables is linked statically")?;
    let directory = Path::new("/usr").join(
        Path::new(xtables)
            .with_file_name(EXTENSIONS)
            .strip_prefix("/")?,
    );
    for entry in fs::read_dir(&directory)? {
        libraries.insert(entry?.path().display().to_string());
    }
    for path in libraries {
        let file = fs::read(&path).with_context(|| path.clone())?;
        image
            .files
            .push((path.trim_start_matches('/').to_owned(), file, 0o755));
    }
    Ok(image)
}

fn with_busybox() -> Result<Image> {
    let busybox = find::program("busybox").context("busybox is not installed")?;
    let link = |name: &&str| (format!("bin/{name}"), "busybox".to_owned());
    Ok(Image {
        environment: vec!["PATH=/usr/sbin:/bin".to_owned()],
        files: vec![("bin/busybox".to_owned(), fs::read(busybox)?, 0o755)],
        links: COMMANDS.iter().map(link).collect(),
        ..Image::default()
    })
}

/// The shared libraries of a program, with the dynamic loader.
fn libraries_of(program: &Path, node: &Node) -> Result<Vec<String>> {
    let listed = node.command("ldd").arg(program).output()?.stdout;
    let paths = listed.split_whitespace();
    Ok(paths
        .filter(|word| word.starts_with('/') && !word.ends_with(':'))
        .map(str::to_owned)
        .collect())
}
