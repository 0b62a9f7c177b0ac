//! Three machines with the current Docker, Compose and systemd-resolved follow the guide for
//! Compose: `make test-runtimes`.
use anyhow::{Context, ensure};
use lab::guide::blocks;
use lab::systemd::Machine;
use lab::systemd::docker::{DOCKER, IMAGE};
use lab::{Case, Fabric, Need, Result};

use crate::systemd::host::{DEB, Host, RELEASE};
use crate::systemd::projects;
use crate::systemd::runtimes::{CURRENT_DOCKER, expect_page, form_cluster};

const GUIDE: &str = "docs/guides/compose.md";
const SPREAD_PROJECT: &str = "Spread a project over the hosts";
/// No registry is reachable. This `nginx` serves the name of its machine.
const NGINX: &str = r#"
systemctl enable --now dbus.socket systemd-resolved
ln -s busybox /root/image/bin/wget
hostname >/root/image/www/index.html"#;
const IMPORT: &str = r#"
tar -C /root/image -c . | docker import --change 'CMD ["sh", "-c", "trap exit TERM; busybox httpd -f -h /www & wait"]' - nginx"#;

pub fn cases() -> Vec<Case> {
    let needs = [
        Need::Variable(CURRENT_DOCKER),
        Need::Variable(RELEASE),
        Need::Link("vxlan"),
    ];
    vec![
        Case::new(
            "compose::projects_find_each_other_after_a_reboot",
            projects_find_each_other_after_a_reboot,
        )
        .needs(needs),
        Case::new("compose::networks_behave_as_with_the_bridge_driver", || {
            projects::equal_those_of_the_bridge_driver(&mut cluster()?.1)
        })
        .needs(needs),
    ]
}

fn cluster() -> Result<(Fabric, [Host; 3])> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    fabric.switch(2)?;
    let host = |name, switch, number| {
        let machine = Machine::with_system(CURRENT_DOCKER, &fabric, name, switch, number)?;
        machine.sh(&[IMAGE, NGINX, DOCKER, IMPORT].join("\n"))?;
        Host::new(machine, DEB)
    };
    let hosts = [
        host("one", 1, 11)?,
        host("two", 1, 12)?,
        host("three", 2, 13)?,
    ];
    form_cluster("", &hosts[0], [&hosts[1], &hosts[2]])?;
    Ok((fabric, hosts))
}

fn projects_find_each_other_after_a_reboot() -> Result {
    let (_fabric, mut hosts) = cluster()?;
    let file = &blocks(GUIDE, SPREAD_PROJECT, "yaml")?[0];
    hosts
        .iter()
        .try_for_each(|host| host.machine.write("/root/demo/compose.yaml", file.as_str()))?;
    let commands = blocks(GUIDE, SPREAD_PROJECT, "sh")?;
    let (serve, fetch) = commands[0].split_once('\n').context("two commands")?;
    hosts[0].sh(&format!("cd /root/demo; {serve}"))?;
    expect_page(&hosts[1], &format!("cd /root/demo; {fetch}"), "one")?;
    hosts[0].sh("cd /root/demo; docker compose down")?;

    let project = &blocks(GUIDE, "Share a network between projects", "yaml")?[0];
    for (host, name) in hosts.iter().zip(NAMES) {
        host.machine
            .write(&format!("/root/{name}/compose.yaml"), project.as_str())?;
        host.sh(&format!("cd /root/{name}; docker compose up --detach"))?;
    }
    expect_projects(&hosts)?;
    projects::reboot(&mut hosts)?;
    expect_projects(&hosts).context("reboot")?;

    let with_name = project.replacen(
        "    networks: [heddle]",
        "    networks: {heddle: {interface_name: net0}}",
        1,
    );
    hosts[0]
        .machine
        .write("/root/refused/compose.yaml", with_name)?;
    let output = hosts[0].expect_failure("cd /root/refused; docker compose up --detach")?;
    ensure!(
        output.stderr.contains("`interface_name` in Compose"),
        "{output:?}"
    );
    Ok(())
}

const NAMES: [&str; 3] = ["one", "two", "three"];

/// Each container and each host reaches all containers, and the service's name is that of the own
/// project.
fn expect_projects(hosts: &[Host]) -> Result {
    for (host, own) in hosts.iter().zip(NAMES) {
        let inside = format!("docker exec {own}-web-1 wget -q -O -");
        for name in NAMES {
            expect_page(host, &format!("{inside} {name}-web-1"), name)?;
            expect_page(
                host,
                &format!("busybox wget -q -O - {name}-web-1.heddle.internal"),
                name,
            )?;
        }
        assert_eq!(
            host.sh(&format!(
                "for _ in 1 2 3 4 5 6; do {inside} web; done | sort -u"
            ))?
            .trim(),
            own
        );
        host.sh("heddle doctor --verbose | grep '^ok *names'")?;
    }
    Ok(())
}
