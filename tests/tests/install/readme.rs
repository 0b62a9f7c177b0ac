//! The commands in README after `make build`, run literally.
use std::env;
use std::fs;

use anyhow::{Context, ensure};
use lab::{Fabric, Node, Processes, Result, find};

use crate::install::daemon::{installed_files, machine_with_empty_prefix};
use crate::install::machine::*;

/// Programs that the commands use and the machine does not have. systemd is replaced by the unit's command in the background, and
/// the operator by one who sets this node as the only elector.
const SUBSTITUTES: [(&str, &str); 3] = [
    ("sudo", "exec \"$@\""),
    (
        "editor",
        "sed -i 's/^electors = .*/electors = [\"192.0.1.11\"]/' \"$1\"",
    ),
    (
        "systemctl",
        "unit=/etc/systemd/system/heddle.service\n\
         case $1 in\n\
         enable) setsid $(sed -n 's/^ExecStart=//p' $unit) >/run/log 2>&1 & echo $! >/run/daemon ;;\n\
         disable) kill \"$(cat /run/daemon)\"; while grep -q . \"/proc/$(cat /run/daemon)/cmdline\"; do sleep 0.1; done ;;\n\
         esac",
    ),
];

/// The commands in the `sh` blocks of a section, without `make build`.
fn commands(heading: &str) -> Result<String> {
    let readme = fs::read_to_string(find::workspace().join("README.md"))?;
    let section = readme
        .split("\n## ")
        .find_map(|section| section.strip_prefix(heading))
        .with_context(|| format!("README has no section {heading:?}"))?;
    let blocks = section.split("```sh\n").skip(1);
    let lines = blocks.flat_map(|block| block.lines().take_while(|line| *line != "```"));
    let commands: Vec<_> = lines
        .filter(|line| !line.starts_with("make build"))
        .collect();
    ensure!(commands.len() > 2, "{heading}: only {commands:?}");
    Ok(commands.join("\n"))
}

/// Runs the commands of a section in the directory of the release.
fn run_section(node: &Node, processes: &Processes, heading: &str) -> Result<String> {
    for (name, script) in SUBSTITUTES {
        write(
            node,
            &format!("/run/fake/{name}"),
            format!("#!/bin/sh\n{script}\n"),
        )?;
    }
    let path = format!("/run/fake:{}", env::var("PATH")?);
    let script = format!("cd {ARCHIVE_DIR}\n{}", commands(heading)?);
    let mut command = processes.command("sh");
    command.args(["-exc", &script]).env("PATH", path).ok()
}

pub fn plugins_section_works_without_a_runtime() -> Result {
    plugins_section_works(&machine_with_empty_prefix()?, BIN_DIR)
}

/// podman searches `/usr/lib/cni` before `/opt/cni/bin`.
pub fn plugins_section_works_with_podman() -> Result {
    let node = machine_with_empty_prefix()?;
    hide_program(&node, "containerd")?;
    write(&node, "/run/fake/podman", "#!/bin/sh\n")?;
    plugins_section_works(&node, "/usr/lib/cni")
}

fn plugins_section_works(node: &Node, bin: &str) -> Result {
    let before = installed_files(node)?;
    let processes = Processes::new(node)?;
    let output = run_section(node, &processes, "Install the plugins on a node")?;
    ensure!(
        output.starts_with(&format!("plugin directory: {bin} (")) && output.contains("\"ips\": ["),
        "{output}"
    );
    run_ok(node, "--uninstall")?;
    let after = installed_files(node)?;
    ensure!(after == before, "before: {before}\nafter: {after}");
    Ok(())
}

/// A single node becomes ready. The removal restores the node, except for the changed configuration.
pub fn nodes_section_starts_a_daemon() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let node = machine_with_empty_prefix()?;
    fabric.join(&node, 1, 11)?;
    let before = installed_files(&node)?;
    let processes = Processes::new(&node)?;
    let output = run_section(&node, &processes, "Connect nodes")?;
    ensure!(output.contains("state: ready"), "{output}");
    let output = run(&node, "--uninstall")?;
    ensure!(
        output.status.code() == Some(1) && output.stderr.contains("the daemon is running"),
        "{output:?}"
    );
    processes.sh("/run/fake/systemctl disable --now heddle")?;
    let output = run_ok(&node, "--uninstall")?;
    ensure!(
        output.contains("removed /etc/cni/net.d/10-heddle.conflist\n"),
        "{output}"
    );
    node.run(|| fs::remove_dir_all("/etc/heddle"))?;
    let after = installed_files(&node)?;
    ensure!(after == before, "before: {before}\nafter: {after}");
    let links = node.command("ip").args(["-o", "link"]).ok()?;
    ensure!(links.lines().count() == 2, "{links}");
    Ok(())
}
