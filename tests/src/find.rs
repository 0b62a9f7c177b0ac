//! Paths of the programs under test and of the programs they are compared with.
use std::env;
use std::path::PathBuf;

use anyhow::{Context, ensure};

use crate::Result;

pub use xtask::dist::{shipped, workspace};

/// `heddle-cni`: `$HEDDLE_CNI`, or the program that cargo has built beside the running test.
pub fn heddle_cni() -> Result<PathBuf> {
    built("HEDDLE_CNI", "heddle-cni")
}

/// `heddle`: `$HEDDLE`, or the program that cargo has built beside the running test.
pub fn heddle() -> Result<PathBuf> {
    built("HEDDLE", "heddle")
}

/// The lab's `agnhost`, for the images of conformance tests.
pub fn agnhost() -> Result<PathBuf> {
    built("HEDDLE_AGNHOST", "agnhost")
}

/// The directory of the reference plugins: `$CNI_REFERENCE_DIR`, or that of Debian's package.
pub fn reference_dir() -> PathBuf {
    env::var_os("CNI_REFERENCE_DIR")
        .unwrap_or_else(|| "/usr/lib/cni".into())
        .into()
}

/// The directory of the latest reference plugins, which `make deps` builds.
pub fn latest_reference_dir() -> PathBuf {
    workspace().join("target/tools/reference")
}

/// The directory with the programs of Kubernetes: `$HEDDLE_K8S_BIN`.
pub fn kubernetes() -> Result<PathBuf> {
    let dir = env::var_os("HEDDLE_K8S_BIN").filter(|dir| !dir.is_empty());
    let dir = PathBuf::from(dir.context("HEDDLE_K8S_BIN is not set: run `make test-k8s`")?);
    for name in [
        "containerd",
        "containerd-shim-runc-v2",
        "ctr",
        "etcd",
        "kube-apiserver",
        "kube-controller-manager",
        "kube-proxy",
        "kube-scheduler",
        "kubectl",
        "kubelet",
        "runc",
    ] {
        let program = dir.join(name);
        ensure!(
            program.is_file(),
            "{} does not exist: HEDDLE_K8S_BIN must contain all programs of Kubernetes",
            program.display()
        );
    }
    Ok(dir)
}

/// flanneld, which `make bench-peers` builds.
pub fn flanneld() -> Option<PathBuf> {
    let file = latest_reference_dir().join("flanneld");
    file.is_file().then_some(file)
}

/// The directory with flanneld, its CNI plugin `flannel`, `install-conf` and `kube-flannel.yml`,
/// which `make bench-peers` builds.
pub fn flannel() -> Result<PathBuf> {
    let dir = latest_reference_dir();
    for name in ["flanneld", "flannel", "install-conf", "kube-flannel.yml"] {
        ensure!(
            dir.join(name).is_file(),
            "no {name} in target/tools/reference: run `make bench-peers`"
        );
    }
    Ok(dir)
}

/// A program on the caller's `PATH`.
pub fn program(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file())
}

fn built(variable: &str, name: &str) -> Result<PathBuf> {
    if let Some(file) = env::var_os(variable).map(PathBuf::from) {
        ensure!(
            file.is_file(),
            "{variable}: {} does not exist",
            file.display()
        );
        return Ok(file);
    }
    let file = profile_directory()?.join(name);
    ensure!(
        file.is_file(),
        "{name} is not built: run `cargo build --workspace` or set {variable}"
    );
    Ok(file)
}

/// The profile directory, such as `target/debug`, that contains the running executable. How deeply
/// the executable is nested there depends on cargo's version, so we search upwards for cargo's lock
/// file.
pub(crate) fn profile_directory() -> Result<PathBuf> {
    let executable = env::current_exe().context("cannot find the running executable")?;
    let mut directories = executable.ancestors();
    let found = directories.find(|dir| dir.join(".cargo-lock").exists());
    let found = found.context("the running executable is not in a target directory of cargo")?;
    Ok(found.to_owned())
}
