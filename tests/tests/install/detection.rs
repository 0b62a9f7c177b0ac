//! The directories for plugins and configurations, which the installer takes from the configurations of container runtimes.
use std::env;
use std::fs;

use anyhow::ensure;
use lab::{Result, find};

use crate::install::machine::*;

pub fn directories_of_each_runtime_are_used() -> Result {
    let (bin, conf) = ("/opt/there", "/opt/conf");
    let containerd = "/etc/containerd/config.toml";
    let k3s = "/var/lib/rancher/k3s";
    let cases = [
        (
            containerd,
            "version = 2\n[plugins.\"io.containerd.grpc.v1.cri\".cni]\n  # bin_dir = \"/opt/no\"\n  bin_dir = \"/opt/there\"\n  conf_dir = \"/opt/conf\"\n",
            bin,
            conf,
        ),
        (
            containerd,
            "version = 3\n[plugins.'io.containerd.cri.v1.runtime'.cni]\nbin_dir = ''\nbin_dirs = ['/opt/there', '/opt/second']\nconf_dir = '/opt/conf'",
            bin,
            conf,
        ),
        (containerd, "version = 2\n", BIN_DIR, "/etc/cni/net.d"),
        (
            "/etc/crio/crio.conf.d/10.conf",
            "[crio.network]\nnetwork_dir = \"/opt/conf/\"\nplugin_dirs = [\n\t\"/opt/there\",\n\t\"/b\",\n]\n",
            bin,
            conf,
        ),
        (
            "/etc/crio/crio.conf",
            "[crio.network]\nplugin_dirs = [\n]\nnetwork_dir = \"/opt/conf\"\n",
            BIN_DIR,
            conf,
        ),
        (
            "/var/lib/rancher/k3s/data/cni/bridge",
            "",
            &format!("{k3s}/data/cni"),
            &format!("{k3s}/agent/etc/cni/net.d"),
        ),
        (
            "/var/lib/rancher/k3s/agent/etc/containerd/config.toml",
            "[plugins.cri.cni]\nbin_dir = \"/opt/there\"\n",
            bin,
            &format!("{k3s}/agent/etc/cni/net.d"),
        ),
    ];
    for (file, text, bin, conf) in cases {
        let node = new_machine()?;
        if file.starts_with(k3s) {
            node.run(|| fs::create_dir_all(format!("{k3s}/agent")))?;
        }
        write(&node, file, text)?;
        let before = files(&node, false)?;
        run_ok(&node, "--with-conf")?;
        for made in [
            format!("{bin}/heddle-cni"),
            format!("{conf}/10-heddle.conflist"),
        ] {
            ensure!(
                node.run(|| fs::exists(&made))?,
                "{file} with {text:?}: no {made}"
            );
        }
        run_ok(&node, "--uninstall")?;
        node.run(|| fs::remove_dir("/opt/conf").ok());
        expect_files(&node, &before)?;
    }
    Ok(())
}

pub fn two_runtimes_get_separate_installations() -> Result {
    let node = new_machine()?;
    write(
        &node,
        "/etc/containerd/config.toml",
        "[plugins.cri.cni]\nbin_dir = \"/opt/one\"\n",
    )?;
    write(
        &node,
        "/etc/crio/crio.conf",
        "[crio.network]\nplugin_dirs = [\"/opt/two\"]\n",
    )?;
    let before = files(&node, false)?;
    run_ok(&node, "--with-conf")?;
    for made in ["/opt/one/heddle-cni", "/opt/two/heddle-cni", CONFLIST] {
        ensure!(node.run(|| fs::exists(made))?, "no {made}");
    }
    run_ok(&node, "--uninstall")?;
    expect_files(&node, &before)
}

/// Without containerd, the plugins are installed where podman finds them. The removal works without podman.
pub fn podman_without_containerd_uses_its_own_directory() -> Result {
    let node = new_machine()?;
    hide_containerd(&node)?;
    write(&node, "/run/fake/podman", "#!/bin/sh\n")?;
    let path = format!("/run/fake:{}", env::var("PATH")?);
    let output = install_command(&node, "").env("PATH", path).ok()?;
    ensure!(
        output.contains("/cni/heddle-cni\n") && !output.contains(BIN_DIR),
        "{output}"
    );
    run_ok(&node, "--uninstall")?;
    let remaining = node.run(|| fs::read_dir(find::reference_dir()).map(Iterator::count))?;
    ensure!(remaining == 0, "{remaining} files remain");
    Ok(())
}
