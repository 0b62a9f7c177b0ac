//! `heddle install`, called through `install.sh`: which files it creates, that it keeps foreign
//! files, and that the removal is complete.
mod concurrency;
mod container;
mod daemon;
mod detection;
mod drivers;
mod failures;
mod foreign_files;
mod machine;
mod readme;
mod restoration;
mod upgrade;
mod upkeep;

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};

use anyhow::ensure;
use lab::{Case, Need, Plugins, Result, conf, find};
use serde_json::json;

use machine::*;

/// The name of a case is the path of its function.
macro_rules! cases {
    ($($body:path $(: $needs:expr)?),* $(,)?) => {
        vec![$(Case::new(stringify!($body), $body).needs([Need::Heddle, Need::HeddleCni])$(.needs($needs))?),*]
    };
}

pub fn cases() -> Vec<Case> {
    cases![
        installation_is_idempotent_and_removable,
        installed_plugins_attach_a_pod,
        dry_run_changes_nothing,
        script_runs_in_every_shell: [Need::Program("busybox")],
        missing_programs_are_reported,
        unprivileged_user_can_install,
        missing_kernel_feature_is_reported_with_remedy: [Need::Program("strace")],
        invalid_options_and_programs_are_rejected,
        daemon::daemon_is_installed_and_removed,
        daemon::changed_configuration_and_other_prefix_are_respected,
        readme::plugins_tutorial_connects_two_containers:
            [Need::Program("ip"), Need::Program("nsenter"), Need::Program("busybox")],
        readme::plugins_section_works_with_podman:
            [Need::Program("ip"), Need::Program("nsenter"), Need::Reference("bridge")],
        readme::nodes_section_connects_three_nodes: [Need::Program("ip"), Need::Program("nsenter"), Need::Link("vxlan")],
        readme::nodes_section_starts_a_daemon: [Need::Program("ip"), Need::Program("nsenter")],
        restoration::removal_restores_the_network: [Need::Program("ip"), Need::Program("tc"), Need::Program("nft")],
        restoration::forwarding_stays_enabled_for_other_bridges: [Need::Program("ip")],
        foreign_files::foreign_plugins_are_kept,
        foreign_files::replaced_files_are_restored,
        foreign_files::symlinks_are_not_followed,
        foreign_files::copies_of_replaced_files_are_not_overwritten,
        foreign_files::changed_files_are_kept,
        foreign_files::write_to_a_standard_name_changes_no_other_name,
        upkeep::doctor_names_damage_and_its_remedy_works: [Need::Link("vxlan")],
        upkeep::moved_directory_works: [Need::Link("vxlan")],
        upgrade::new_version_replaces_the_old_one,
        upgrade::version_of_the_shell_installer_is_replaced,
        detection::directories_of_each_runtime_are_used,
        detection::two_runtimes_get_separate_installations,
        detection::plugins_later_in_the_search_path_stay_in_use,
        detection::default_search_path_of_nomad_is_known,
        detection::loopback_is_hidden_only_for_containerd,
        detection::nomad_is_served_beside_another_runtime,
        detection::installation_for_k3s_with_flannel_is_removed,
        detection::podman_without_containerd_uses_its_own_directory: [Need::Reference("bridge")],
        drivers::drivers_are_installed_for_the_runtimes_that_exist,
        failures::full_or_read_only_disk_leaves_the_old_state,
        failures::damaged_installation_is_repaired,
        failures::file_system_without_exec_is_reported,
        failures::failed_rename_is_rolled_back: [Need::Program("strace")],
        failures::terminated_installation_is_rolled_back: [Need::Program("strace")],
        failures::terminated_update_asks_to_be_repeated: [Need::Program("strace")],
        failures::terminated_update_without_a_manifest_keeps_the_plugins: [Need::Program("strace")],
        failures::killed_installation_can_be_continued_or_removed: [Need::Program("strace")],
        concurrency::upgrade_does_not_disturb_a_running_plugin,
        concurrency::simultaneous_installations_wait_for_each_other: [Need::Program("strace")],
        concurrency::complete_read_only_installation_is_accepted,
        container::two_containers_can_install_at_the_same_time:
            [Need::Program("unshare"), Need::Shipped("heddle"), Need::Shipped("heddle-cni")],
    ]
}

/// The first installation is complete, the second one changes nothing, and the removal restores the
/// initial state.
fn installation_is_idempotent_and_removable() -> Result {
    let node = new_machine()?;
    let empty = files(&node, false)?;
    run_ok(&node, "--with-conf")?;
    ensure!(is_installed(&node)?, "{:#?}", files(&node, false)?);
    let names = node
        .command(format!("{BIN_DIR}/heddle-cni"))
        .arg("--list")
        .ok()?;
    for name in names.lines() {
        ensure!(
            is_linked(&node, name) && is_linked(&node, &format!("heddle-{name}")),
            "{name}"
        );
    }
    let shipped = fs::read_to_string(find::workspace().join("conf/10-heddle.conflist"))?;
    ensure!(
        read(&node, CONFLIST)? == shipped
            && node.run(|| fs::metadata(CONFLIST))?.mode() & 0o7777 == 0o644
    );

    let first = files(&node, true)?;
    let output = run_ok(&node, "--with-conf")?;
    ensure!(
        output.contains("unchanged: /opt/cni/bin, /etc/cni/net.d\n"),
        "{output}"
    );
    ensure!(
        files(&node, true)? == first,
        "{first:#?}\n{:#?}",
        files(&node, true)?
    );

    run_ok(&node, "--uninstall")?;
    expect_files(&node, &empty)?;
    ensure!(run_ok(&node, "--uninstall")?.starts_with("nothing to remove: "));

    run_ok(&node, "--bin-dir /opt/new/a/bin")?;
    run_ok(&node, "--bin-dir /opt/new/a/bin --uninstall")?;
    expect_files(&node, &empty)
}

/// By the names of the reference plugins, by the names with prefix, and with the installed
/// configuration.
fn installed_plugins_attach_a_pod() -> Result {
    let node = new_machine()?;
    run_ok(&node, "--with-conf")?;
    let plugins = Plugins::reference(&node).with_path(BIN_DIR);
    for (prefix, id) in [("", "plain"), ("heddle-", "prefixed")] {
        let conf = conf::bridge(json!({
            "type": format!("{prefix}bridge"),
            "ipam": {"type": format!("{prefix}host-local"), "subnet": "10.88.0.0/24"},
        }));
        plugins.add(&conf, &node.pod(id)?)?.result()?;
    }
    let pod = node.pod("shipped")?;
    let mut cnitool = node.command(format!("{BIN_DIR}/heddle-cni"));
    cnitool
        .args(["cnitool", "add", "heddle"])
        .arg(pod.netns())
        .env("CNI_PATH", BIN_DIR)
        .ok()?;
    Ok(())
}

fn dry_run_changes_nothing() -> Result {
    let node = new_machine()?;
    write(&node, &format!("{BIN_DIR}/bridge"), "foreign")?;
    let empty = files(&node, true)?;
    let output = run_ok(&node, "--dry-run --with-conf --replace")?;
    for line in [
        "would have installed /opt/cni/bin/heddle-cni\n",
        "would have kept /opt/cni/bin/bridge as /opt/cni/bin/bridge.before-heddle\n",
        "would have linked 34 files in /opt/cni/bin\n",
        "would have installed /etc/cni/net.d/10-heddle.conflist\n",
    ] {
        ensure!(output.contains(line), "no {line:?} in {output}");
    }
    run_ok(
        &node,
        "--dry-run --bin-dir /opt/new/bin --conf-dir /opt/new/conf --with-conf",
    )?;
    ensure!(files(&node, true)? == empty, "{:#?}", files(&node, true)?);

    run_ok(&node, "--with-conf --replace")?;
    let installed = files(&node, true)?;
    let output = run_ok(&node, "--dry-run --uninstall")?;
    ensure!(
        output.contains("would have restored /opt/cni/bin/bridge\n"),
        "{output}"
    );
    ensure!(
        output.contains("would have removed 35 files in /opt/cni/bin\n"),
        "{output}"
    );
    ensure!(
        files(&node, true)? == installed,
        "{:#?}",
        files(&node, true)?
    );
    Ok(())
}

fn script_runs_in_every_shell() -> Result {
    for shell in ["dash", "bash", "busybox sh"] {
        let node = new_machine()?;
        let empty = files(&node, false)?;
        let line = format!("{shell} {ARCHIVE_DIR}/install.sh --with-conf");
        for command in [&line, &format!("{line} --uninstall")] {
            let mut words = command.split(' ');
            node.command(words.next().unwrap_or_default())
                .args(words)
                .ok()?;
            ensure!(
                is_installed(&node).is_ok() != command.ends_with("--uninstall"),
                "{command}"
            );
        }
        expect_files(&node, &empty)?;
    }
    Ok(())
}

fn missing_programs_are_reported() -> Result {
    let node = new_machine()?;
    node.remove_program(&format!("{ARCHIVE_DIR}/dist/heddle"))?;
    node.run(|| fs::remove_dir_all(format!("{ARCHIVE_DIR}/dist")))?;
    let output = run(&node, "--with-conf")?;
    let message = "install.sh: /opt/archive/dist/heddle does not exist: run `make build` first\n";
    ensure!(
        output.status.code() == Some(1) && output.stderr == message,
        "{output:?}"
    );
    Ok(())
}

/// With directories of the user's own.
fn unprivileged_user_can_install() -> Result {
    const HOME: &str = "/opt/home with spaces";
    let node = new_machine()?;
    node.run(|| {
        fs::create_dir(HOME)?;
        chown(HOME, Some(65534), Some(65534))
    })?;
    let run = |options: &[&str]| {
        let mut command = node.command("setpriv");
        command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]);
        command
            .arg(format!("{ARCHIVE_DIR}/install.sh"))
            .args(options)
            .output()
    };
    let (bin, conf) = (format!("{HOME}/bin"), format!("{HOME}/net.d"));
    let output = run(&["--bin-dir", &bin, "--conf-dir", &conf, "--with-conf"])?;
    ensure!(
        output.status.success() && output.stdout.contains("kernel features were not checked"),
        "{output:?}"
    );
    ensure!(
        node.run(|| fs::exists(format!("{bin}/bridge")))?
            && node.run(|| fs::exists(format!("{conf}/10-heddle.conflist")))?
    );
    ensure!(run(&["--bin-dir", &bin, "--uninstall"])?.status.success());
    ensure!(
        !node.run(|| fs::exists(&bin))?,
        "the plugin directory was not removed"
    );
    let output = run(&[])?;
    ensure!(
        output.status.code() == Some(1) && output.stderr.contains("Permission denied"),
        "{output:?}"
    );
    Ok(())
}

/// The installer probes kernel features. Its second probe, for bridges, fails as on a kernel
/// without them.
fn missing_kernel_feature_is_reported_with_remedy() -> Result {
    let node = new_machine()?;
    ensure!(!run_ok(&node, "")?.contains("the kernel has no"));
    let without_bridge = "inject=sendto,sendmsg:error=EOPNOTSUPP:when=2";
    let output = run_traced(&node, without_bridge, "")?.stdout;
    ensure!(
        output.contains("the kernel has no bridge: run `modprobe -a bridge`"),
        "{output}"
    );
    ensure!(output.matches("the kernel has no").count() == 1, "{output}");
    Ok(())
}

fn invalid_options_and_programs_are_rejected() -> Result {
    let node = new_machine()?;
    let before = files(&node, true)?;
    for (options, message) in [
        ("--nonsense", "unexpected argument '--nonsense'"),
        ("somewhere", "unexpected argument 'somewhere'"),
        ("--bin-dir", "a value is required for '--bin-dir <DIR>'"),
    ] {
        let output = run(&node, options)?;
        ensure!(
            output.status.code() == Some(2) && output.stderr.contains(message),
            "{output:?}"
        );
    }
    expect_error(
        &node,
        "--from /nowhere",
        1,
        "/nowhere does not exist: run `make build`",
    )?;
    expect_error(
        &node,
        "--from /etc/passwd",
        1,
        "/etc/passwd does not run here (Permission denied",
    )?;
    expect_error(
        &node,
        "--from /usr/bin/true",
        1,
        "/true does not run here (--list printed no plugins): is it heddle-cni",
    )?;
    ensure!(run_ok(&node, "--help")?.contains("--uninstall"));
    ensure!(files(&node, true)? == before);
    Ok(())
}
