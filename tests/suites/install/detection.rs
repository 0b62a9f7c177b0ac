//! The directories for plugins and configurations, which the installer takes from the
//! configurations of container runtimes.
use std::env;
use std::fs;

use anyhow::ensure;
use lab::{Result, find};

use crate::install::machine::*;

pub fn directories_of_each_runtime_are_used() -> Result {
    let (bin, conf) = ("/opt/there", "/opt/conf");
    let containerd = "/etc/containerd/config.toml";
    let k3s = "/var/lib/rancher/k3s";
    let both = "[plugins.cri.cni]\nbin_dir = \"/opt/there\"\nconf_dir = \"/opt/conf\"\n";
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
        // k3s without flannel, and with it.
        (
            &format!("{k3s}/agent/etc/containerd/config.toml"),
            "version = 3\n",
            BIN_DIR,
            "/etc/cni/net.d",
        ),
        (
            &format!("{k3s}/agent/etc/containerd/config.toml"),
            both,
            bin,
            conf,
        ),
        (
            "/var/lib/rancher/rke2/agent/etc/containerd/config.toml",
            both,
            bin,
            conf,
        ),
        ("/etc/k0s/containerd.toml", both, bin, conf),
        (
            "/etc/nomad.d/nomad.hcl",
            "client {}",
            BIN_DIR,
            "/opt/cni/config",
        ),
        (
            "/etc/nomad.d/client.hcl",
            "client {\n  cni_path = \"/opt/there:/b\"\n  cni_config_dir = \"/opt/conf\"\n}\n",
            bin,
            conf,
        ),
    ];
    for (file, text, bin, conf) in cases {
        let node = new_machine()?;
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
        for kept in ["/opt/conf", "/opt/cni/config"] {
            node.run(|| fs::remove_dir(kept).ok());
        }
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

/// Debian configures containerd with another directory than Nomad's.
pub fn nomad_is_served_beside_another_runtime() -> Result {
    let node = new_machine()?;
    write(
        &node,
        "/etc/containerd/config.toml",
        "[plugins.cri.cni]\nbin_dir = \"/opt/one\"\n",
    )?;
    write(&node, "/run/fake/nomad", "#!/bin/sh\n")?;
    let before = files(&node, false)?;
    let path = format!("/run/fake:{}", env::var("PATH")?);
    let output = install_command(&node, "").env("PATH", path).ok()?;
    for line in ["/opt/one (containerd)", "/opt/cni/bin (Nomad)"] {
        ensure!(output.contains(line), "{output}");
    }
    ensure!(is_linked(&node, "heddle-bridge"), "{output}");
    run_ok(&node, "--uninstall")?;
    expect_files(&node, &before)
}

pub fn installation_for_k3s_with_flannel_is_removed() -> Result {
    const DIR: &str = "/var/lib/rancher/k3s/data/cni";
    let node = new_machine()?;
    run_ok(&node, &format!("--bin-dir {DIR}"))?;
    let output = run_ok(&node, "--uninstall")?;
    ensure!(
        !node.run(|| fs::exists(format!("{DIR}/heddle-cni")))?,
        "{output}"
    );
    Ok(())
}

/// Without containerd, the plugins are installed where podman finds them. The removal works without
/// podman.
pub fn podman_without_containerd_uses_its_own_directory() -> Result {
    let node = new_machine()?;
    hide_program(&node, "containerd")?;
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

pub fn plugins_later_in_the_search_path_stay_in_use() -> Result {
    for (file, text) in [
        (
            "/etc/nomad.d/client.hcl",
            "client { cni_path = \"/opt/cni/bin:/opt/later\" }",
        ),
        (
            "/etc/crio/crio.conf",
            "[crio.network]\nplugin_dirs = ['/opt/cni/bin/', '/opt/later']",
        ),
        (
            "/etc/containerd/config.toml",
            "[plugins.cri.cni]\nbin_dirs = ['/opt/cni/bin', '/opt/later']",
        ),
    ] {
        let node = new_machine()?;
        write(&node, file, text)?;
        write(&node, "/opt/later/bridge", "#!/bin/sh\n")?;
        let output = run_ok(&node, "")?;
        ensure!(output.contains("skipped: /opt/later/bridge"), "{output}");
        ensure!(!is_linked(&node, "bridge"), "{file}");
        ensure!(is_linked(&node, "heddle-bridge") && is_linked(&node, "ptp"));
        run_ok(&node, "--replace")?;
        change_shipped_version(&node)?;
        run_ok(&node, "")?;
        ensure!(is_linked(&node, "bridge"), "{file}");
    }
    Ok(())
}

/// Fedora's package puts the reference plugins into the second directory of Nomad's default path.
/// An older Nomad doesn't search there, and needs ours.
pub fn default_search_path_of_nomad_is_known() -> Result {
    for (version, is_searched) in [("1.9.7", false), ("1.11.1", false), ("1.11.2+ent", true)] {
        let node = new_machine()?;
        // The machine may lack that directory, and the node shares `/usr` with it.
        mount_tmpfs(&node, "/usr/libexec", "mode=755")?;
        write(&node, "/usr/libexec/cni/bridge", "#!/bin/sh\n")?;
        let nomad = format!("#!/bin/sh\necho Nomad v{version}\n");
        write(&node, "/run/fake/nomad", nomad)?;
        let path = format!("/run/fake:{}", env::var("PATH")?);
        let output = install_command(&node, "").env("PATH", path).output()?;
        ensure!(output.status.success(), "{version}: {output:?}");
        let is_skipped = output.stdout.contains("skipped: /usr/libexec/cni/bridge");
        assert_eq!(is_skipped, is_searched, "{version}: {output:?}");
        assert_eq!(is_linked(&node, "bridge"), !is_searched, "{version}");
        ensure!(is_linked(&node, "heddle-bridge"));
    }
    Ok(())
}

/// containerd needs a `loopback` in its own directory, even if that hides Nomad's.
pub fn loopback_is_hidden_only_for_containerd() -> Result {
    let node = new_machine()?;
    hide_program(&node, "containerd")?;
    let nomad = "client { cni_path = \"/opt/cni/bin:/opt/later\" }";
    write(&node, "/etc/nomad.d/client.hcl", nomad)?;
    write(&node, "/opt/later/loopback", "#!/bin/sh\n")?;
    run_ok(&node, "")?;
    ensure!(!is_linked(&node, "loopback"));
    write(&node, "/etc/containerd/config.toml", "")?;
    run_ok(&node, "")?;
    ensure!(is_linked(&node, "loopback"));
    Ok(())
}
