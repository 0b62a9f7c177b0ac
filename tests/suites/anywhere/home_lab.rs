//! Hosts without systemd.

use anyhow::{Context, ensure};
use lab::docker::{Docker, IMAGE, Release};
use lab::inspect::sh;
use lab::overlay::{Internet, PROGRAM};
use lab::{Result, wait};

/// Docker runs its containers in a user namespace.
pub fn commands_suggest_the_docker_driver_and_dns_option() -> Result {
    let internet = Internet::new()?;
    let mut host = internet.server("nas", 11)?;
    let output = host.heddle("init --no-install --node-name nas").ok()?;
    ensure!(output.contains("`heddle docker`"), "{output}");
    host.start()?;
    host.wait_ready(0)?;

    sh(
        host.node.space(),
        "echo daemon:100000:65536 | tee /etc/subuid >/etc/subgid",
    )?;
    let mut docker = Docker::new(&host.node, Release::Debians)?;
    docker.start(&["--userns-remap", "daemon"])?;
    wait::until(3 * wait::TIMEOUT, "the missing driver", || {
        let findings = doctor(&docker)?;
        ensure!(findings.contains("run `heddle docker`"), "{findings}");
        Ok(())
    })?;
    docker.start_driver(PROGRAM)?;
    docker.wait_for_network()?;
    docker.import_image()?;

    // Older kernels need no option.
    let run = "run --network heddle";
    docker.run(&format!(
        "{run} --detach --name web {IMAGE} busybox sleep 600"
    ))?;
    let ping = format!("{IMAGE} busybox ping -c 1 web.heddle.internal");
    wait::until(3 * wait::TIMEOUT, "a name, with the advised option", || {
        let findings = doctor(&docker)?;
        let option = findings
            .split('`')
            .find(|text| text.starts_with("--dns "))
            .unwrap_or_default();
        docker
            .run(&format!("{run} --rm {option} {ping}"))
            .context(findings)
            .map(drop)
    })
}

pub fn init_suggests_block_unencrypted_if_encryption_is_required() -> Result {
    let internet = Internet::new()?;
    let host = internet.server("nas", 11)?;
    let init = "init --no-install --node-name nas";
    let barrier = "`heddle block-unencrypted`";
    ensure!(!host.heddle(init).ok()?.contains(barrier));
    sh(
        host.node.space(),
        r#"sed -i '/^encryption/d; 1i encryption = "required"' /etc/heddle/heddle.toml"#,
    )?;
    let output = host.heddle(init).ok()?;
    ensure!(output.contains(barrier), "{output}");
    Ok(())
}

fn doctor(docker: &Docker) -> Result<String> {
    Ok(docker.command(PROGRAM, "doctor --json").output()?.stdout)
}
