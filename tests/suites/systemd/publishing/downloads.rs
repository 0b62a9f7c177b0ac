//! `install.sh` in a pipe: with each shell and program for downloads, and with everything that can
//! go wrong before the installation.
use std::env::consts::ARCH;
use std::fs;

use anyhow::{Context, ensure};
use lab::publishing::{HOST, RELEASE_URL, TRUSTED, release_directory};
use lab::systemd::Machine;
use lab::{Output, Result, find};
use xtask::release::archive_name;

use super::Network;

/// The published script, so that a case can break the web server and still run it.
const SCRIPT: &str = "/root/install.sh";
/// In this order, since each set builds on the previous one.
const TOOLS: [Tools; 4] = [
    Tools {
        preparation: "",
        shell: "dash",
        scheme: "https",
    },
    Tools {
        preparation: "",
        shell: "bash",
        scheme: "https",
    },
    Tools {
        preparation: "rm /usr/bin/curl",
        shell: "dash",
        scheme: "https",
    },
    // The TLS client of Debian's BusyBox cannot connect to the lab's server.
    Tools {
        preparation: "for name in grep gzip head mktemp sha256sum tar uname wget; do ln -s /bin/busybox /usr/local/bin/$name; done",
        shell: "busybox sh",
        scheme: "http",
    },
];

/// The programs with which the script runs.
struct Tools {
    /// Commands that remove or replace programs of the machine.
    preparation: &'static str,
    shell: &'static str,
    scheme: &'static str,
}

impl Tools {
    /// The end of a pipe in which the script downloads from this port or path of the server.
    fn shell_for(&self, place: &str) -> String {
        let Tools { shell, scheme, .. } = self;
        format!("HEDDLE_RELEASE_URL={scheme}://{HOST}{place} {shell}")
    }
}

/// Without arguments, the script installs both programs. A directory `dist` in the current
/// directory is not used.
pub fn each_shell_and_downloader_installs() -> Result {
    let (_network, machine) = machine_with_script()?;
    machine.write("/dist/heddle", "#!/bin/sh\nexit 1\n")?;
    machine.sh("chmod +x /dist/heddle")?;
    for tools in TOOLS {
        machine.sh(tools.preparation)?;
        install_and_remove(&machine, &tools.shell_for("/download")).context(tools.shell)?;
    }
    Ok(())
}

pub fn temporary_directories_may_be_noexec() -> Result {
    let (_network, machine) = machine_with_script()?;
    machine.sh("for dir in /tmp /var/tmp; do mount -t tmpfs -o noexec tmp $dir; done")?;
    install_and_remove(&machine, "sh")?;
    expect_refusal(&machine, "HOME=/tmp sh", "set TMPDIR to another directory")
}

/// The script of the source tree has no address of its own.
pub fn release_url_variable_selects_the_server() -> Result {
    let (_network, machine) = machine_with_script()?;
    machine.write(SCRIPT, fs::read(find::workspace().join("install.sh"))?)?;
    expect_refusal(&machine, "sh", "set HEDDLE_RELEASE_URL")?;
    install_and_remove(&machine, &format!("HEDDLE_RELEASE_URL={RELEASE_URL}/ sh"))
}

/// The machine has Heddle, as before an upgrade.
pub fn broken_downloads_change_nothing() -> Result {
    let (network, machine) = machine_with_script()?;
    machine.sh(&format!("sh <{SCRIPT}"))?;
    let archive = format!("{}.tar.gz", archive_name(ARCH));
    let wrong_sum = "does not have the SHA-256 in SHA256SUMS";
    let no_entry = "SHA256SUMS lists no archive for";
    let no_download = "cannot download http";
    let changed_files = [
        (format!("truncate --size=-1 {archive}"), wrong_sum),
        (format!(": >{archive}"), wrong_sum),
        (format!("echo >>{archive}"), wrong_sum),
        (format!("rm {archive}"), no_download),
        ("rm SHA256SUMS".into(), no_download),
        (": >SHA256SUMS".into(), no_entry),
        (format!("sed -i /{archive}/d SHA256SUMS"), no_entry),
        (
            format!("truncate --size=100000 {archive}; sha256sum {archive} >SHA256SUMS"),
            "cannot unpack",
        ),
    ];
    let other_places = [
        ("/closed", no_download),
        ("/portal", no_entry),
        (":444", no_download),
    ];
    for tools in TOOLS {
        machine.sh(tools.preparation)?;
        for (script, message) in &changed_files {
            network.web_server.serve_changed(script)?;
            expect_refusal(&machine, &tools.shell_for("/download"), message)
                .context(script.clone())?;
        }
        for (place, message) in other_places {
            expect_refusal(&machine, &tools.shell_for(place), message)?;
        }
    }
    Ok(())
}

pub fn unsuitable_machine_or_server_changes_nothing() -> Result {
    let (_network, machine) = machine_with_script()?;
    expect_refusal(&machine, "linux32 sh", "there is no release for Linux ")?;
    let unencrypted = format!("HEDDLE_RELEASE_URL=https://{HOST}/unencrypted sh");
    expect_refusal(&machine, &unencrypted, "cannot download")?;
    let archive = release_directory().join(archive_name(ARCH) + ".tar.gz");
    let archive_size = archive.metadata()?.len();
    for (size, message) in [
        (archive_size / 2, "cannot download"),
        (archive_size * 3 / 2, "cannot unpack"),
    ] {
        machine.sh(&format!("mount -t tmpfs -o size={size} tmp /tmp"))?;
        expect_refusal(&machine, "sh", message).context(size)?;
        machine.sh("umount /tmp")?;
    }
    machine.sh(&format!("cat /etc/ssl/certs/ISRG_Root_X1.pem >{TRUSTED}"))?;
    expect_refusal(&machine, "sh", "certificate")?;
    machine.sh("rm /usr/bin/curl")?;
    expect_refusal(&machine, "sh", "certificate")?;
    machine.sh("rm /usr/bin/wget")?;
    expect_refusal(&machine, "sh", "neither curl nor wget is installed")?;
    machine.sh("rm /usr/bin/sha256sum")?;
    expect_refusal(&machine, "sh", "sha256sum is not installed")
}

/// Like Ctrl-C, the signal goes to all processes of the command.
pub fn interrupted_download_leaves_nothing() -> Result {
    let (_network, machine) = machine_with_script()?;
    let before = files(&machine)?;
    machine.sh(&format!(
        "HEDDLE_RELEASE_URL=https://{HOST}/slow setsid sh <{SCRIPT} &
        until test -s /tmp/heddle.*/*.tar.gz; do sleep 0.1; done
        kill -TERM -$!
        if wait $!; then exit 1; fi"
    ))?;
    expect_files(&machine, &before)
}

/// The script ends at each of its last bytes, and at a sample of the others.
pub fn truncated_script_runs_nothing() -> Result {
    let (network, machine) = machine_with_script()?;
    let before = files(&machine)?;
    for shell in ["dash", "bash", "busybox sh"] {
        // Only the final line break may be missing.
        let output = machine.sh(&format!(
            "last=$(($(wc -c <{SCRIPT}) - 2))
            for size in $(seq 1 41 $last) $(seq $((last - 30)) $last); do head -c $size {SCRIPT} | {shell} 2>/dev/null || true; done"
        ))?;
        ensure!(output.is_empty(), "{shell}: {output}");
    }
    let requests = network.web_server.log()?;
    ensure!(requests.is_empty(), "{requests}");
    expect_files(&machine, &before)
}

fn machine_with_script() -> Result<(Network, Machine)> {
    let network = Network::new()?;
    let machine = network.machine("n1", 1, 11)?;
    machine.write(SCRIPT, fs::read(release_directory().join("install.sh"))?)?;
    Ok((network, machine))
}

/// Pipes the script into a shell, in the root directory.
fn pipe(machine: &Machine, shell: &str) -> Result<Output> {
    let line = format!("cd /; cat {SCRIPT} | {shell}");
    machine.command("sh")?.args(["-c", &line]).output()
}

fn install_and_remove(machine: &Machine, shell: &str) -> Result {
    let output = pipe(machine, shell)?;
    ensure!(output.status.success(), "{output:?}");
    machine.sh("heddle --version; test -x /opt/cni/bin/heddle-bridge; systemctl cat heddle")?;
    let output = pipe(machine, &format!("{shell} -s -- --uninstall"))?;
    ensure!(output.status.success(), "{output:?}");
    let remains = machine.sh("find /etc /opt /root /tmp /usr /var/tmp -name '*heddle*'")?;
    ensure!(remains.is_empty(), "{remains}");
    Ok(())
}

/// The script fails with one line that contains the message, and changes no file.
fn expect_refusal(machine: &Machine, shell: &str, message: &str) -> Result {
    let before = files(machine)?;
    let output = pipe(machine, shell)?;
    ensure!(
        output.status.code() == Some(1)
            && output.stderr.starts_with("install.sh: ")
            && output.stderr.lines().count() == 1
            && output.stderr.contains(message),
        "{shell}: not one line with {message:?}: {output:?}"
    );
    expect_files(machine, &before).context(output.stderr)
}

/// All places in which the script or Heddle create files.
fn files(machine: &Machine) -> Result<String> {
    machine.sh(
        "find /etc /opt /root /tmp /usr/local /var/lib /var/tmp -type d -printf '%p\\n' -o -printf '%p %s %T@\\n' | sort",
    )
}

fn expect_files(machine: &Machine, before: &str) -> Result {
    let after = files(machine)?;
    let is_new = |line: &&str| !before.lines().any(|old| old == *line);
    ensure!(
        after == before,
        "files have changed; new: {:?}",
        after.lines().filter(is_new).collect::<Vec<_>>()
    );
    Ok(())
}
