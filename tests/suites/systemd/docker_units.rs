//! The units of Heddle and Docker: each stops without harming the other, and containers survive
//! an upgrade.
use anyhow::ensure;
use lab::inspect::sh;
use lab::probe::{echo_byte, open_echo};
use lab::releases::PREVIOUS;
use lab::systemd::Machine;
use lab::systemd::docker::{DOCKER, IMAGE};
use lab::{Fabric, Result, find, wait};

use super::host::{DEB, TIMEOUT};
use super::runtimes::{CURRENT_DOCKER, SYSTEM};
use lab::releases::Programs;

const RUN: &str = "docker run --detach --network heddle";

/// Packs the binaries in /root with the scripts and units of their release.
const PACK: &str = r#"
cd /root
install -D heddle package/usr/bin/heddle
install -D heddle-cni package/usr/lib/heddle/heddle-cni
install -D -t package/DEBIAN packaging/postinst packaging/prerm packaging/postrm
sed "s/@VERSION@/0/; s/@SIZE@/0/; s/@ARCHITECTURE@/$(dpkg --print-architecture)/" packaging/control >package/DEBIAN/control
sed -i 's|/usr/local/bin/|/usr/bin/|' conf/*.service
install -D -m 644 -t package/usr/lib/systemd/system conf/*.service
dpkg-deb -Znone --build package former.deb"#;
/// A command that prints a container's addresses and routes. It strips the source address from IPv6
/// routes, because the upgrade adds one.
const VIEW: &str =
    r#"sh -c 'ip -o address show scope global; ip route; ip -6 route | sed "s/  src [^ ]*//"'"#;

#[derive(Clone, Copy)]
enum Method {
    Install,
    Package,
}

pub fn current_docker_and_heddle_stop_independently() -> Result {
    stop_independently(CURRENT_DOCKER)
}

pub fn debian_docker_and_heddle_stop_independently() -> Result {
    stop_independently(SYSTEM)
}

pub fn containers_survive_the_upgrade() -> Result {
    upgrade_by(Method::Install)
}

pub fn containers_survive_the_upgrade_of_the_package() -> Result {
    upgrade_by(Method::Package)
}

/// A machine with Docker, and with the binaries in /root.
fn docker_host(system: &'static str, programs: &Programs) -> Result<(Machine, Fabric)> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let machine = Machine::with_system(system, &fabric, "n1", 1, 11)?;
    machine.sh(IMAGE)?;
    machine.sh(DOCKER)?;
    programs.copy_to(&machine, "/root")?;
    Ok((machine, fabric))
}

fn init(machine: &Machine, binary: &str) -> Result {
    machine.sh(&format!("{binary} init"))?;
    wait::until(TIMEOUT, "the network", || {
        machine.sh("docker network inspect heddle").map(drop)
    })
}

fn stop_independently(system: &'static str) -> Result {
    let (machine, _fabric) = docker_host(system, &Programs::current()?)?;
    init(&machine, "/root/heddle")?;
    // The container ignores SIGTERM for longer than the driver's interval.
    machine.sh(&format!(
        "{RUN} --name slow --stop-timeout 12 busybox busybox sleep 600"
    ))?;
    machine.sh("cp /run/docker.pid /run/former.pid")?;
    let state = machine.sh("systemctl stop docker; sleep 2; systemctl is-active docker || true")?;
    assert_eq!(state.trim(), "inactive");

    // A killed dockerd leaves its PID file. A new driver has not seen that dockerd stop.
    machine.sh("mv /run/former.pid /run/docker.pid; systemctl restart heddle-docker")?;
    let state =
        machine.sh("heddle doctor >/dev/null || true; systemctl is-active docker || true")?;
    assert_eq!(state.trim(), "inactive");

    machine.sh("systemctl start docker; docker start slow; docker rename slow renamed")?;
    wait::until(TIMEOUT, "the new name", || {
        machine.sh("heddle pods | grep renamed")
    })?;
    machine.sh("systemctl disable --now heddle")?;
    ensure!(machine.sh("heddle install --uninstall").is_err());
    machine.sh(
        "systemctl is-active heddle-docker; docker restart -t 0 renamed; docker rm -f renamed",
    )?;
    machine
        .sh("heddle install --uninstall; ! systemctl is-active heddle-docker")
        .map(drop)
}

fn upgrade_by(method: Method) -> Result {
    let (machine, fabric) = docker_host(CURRENT_DOCKER, &Programs::of_release(PREVIOUS)?)?;
    let binary = match method {
        Method::Install => "/root/heddle",
        Method::Package => {
            install_previous_package(&machine, &fabric)?;
            "heddle"
        }
    };
    init(&machine, binary)?;
    // The client expects a first line, as `TcpEcho` sends it.
    let echo = "busybox busybox nc -ll -p 80 -e busybox cat /etc/hostname -";
    machine.sh(&format!("{RUN} --name echo -p 8080:80 {echo}"))?;
    machine.sh(&format!("{RUN} --name portless {echo}"))?;
    let connect = |port: u16| {
        wait::until(TIMEOUT, "the port", || {
            open_echo(fabric.space(), ([192, 0, 1, 11], port).into())
        })
    };
    let view = || {
        machine.sh(&format!(
            "docker exec echo {VIEW}; docker exec portless {VIEW}; docker port echo | sort"
        ))
    };
    let connection = connect(8080)?;
    let before = view()?;

    upgrade(&machine, method)?;
    machine.sh(&format!("{RUN} --name later -p 8081:80 {echo}"))?;
    connect(8081)?;
    echo_byte(&connection)?;
    assert_eq!(view()?, before);
    connect(8080).map(drop)
}

fn install_previous_package(machine: &Machine, fabric: &Fabric) -> Result {
    let archive = format!(
        "git -c safe.directory='*' -C '{}' archive {PREVIOUS} packaging 'conf/*.service' | base64",
        find::workspace().display()
    );
    machine.write("/root/sources", sh(fabric.space(), &archive)?)?;
    machine.sh("base64 -d /root/sources | tar -x -C /root")?;
    machine.sh(PACK)?;
    machine.sh("dpkg --install /root/former.deb").map(drop)
}

/// Upgrades as the manual describes, and waits until the driver runs the new binary.
fn upgrade(machine: &Machine, method: Method) -> Result {
    match method {
        Method::Install => {
            Programs::current()?.copy_to(machine, "/root")?;
            machine.sh("/root/heddle install --daemon")?;
            machine.sh("systemctl daemon-reload; systemctl restart heddle")?;
        }
        Method::Package => DEB.install_on(machine)?,
    }
    wait::until(TIMEOUT, "the new driver", || {
        let driver = "/proc/$(systemctl show --value -p MainPID heddle-docker)/exe";
        machine.sh(&format!("cmp $(command -v heddle) {driver}"))
    })
    .map(drop)
}
