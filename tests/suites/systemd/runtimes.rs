//! Three machines with one container runtime each, connected by three commands:
//! `make test-runtimes`.
use std::time::Instant;

use anyhow::{Context, ensure};
use lab::systemd::Machine;
use lab::systemd::docker::{DOCKER, IMAGE};
use lab::{Case, Fabric, Need, Result, wait};
use serde_json::Value;

use crate::nomad::agent::{SERVER, configuration};
use crate::systemd::host::{DEB, Host, RELEASE, TIMEOUT};

/// The variable with the directory of the system, which `tests/fresh.sh runtimes` creates.
pub const SYSTEM: &str = "HEDDLE_RUNTIMES";
/// The same for the system with the current Docker, Compose and systemd-resolved.
pub const CURRENT_DOCKER: &str = "HEDDLE_COMPOSE";
pub const PODMAN: &str = r#"
rm /usr/sbin/dockerd
ln -s /opt/podman5/bin/podman /usr/local/bin
mkdir -p /etc/containers /opt/podman5/etc/containers
cat >/etc/containers/storage.conf <<END
[storage]
driver = "vfs"
runroot = "/run/containers/storage"
graphroot = "/var/lib/containers/storage"
END
cat >/opt/podman5/etc/containers/containers.conf <<END
[engine]
cgroup_manager = "cgroupfs"
runtime = "runc"
[containers]
pids_limit = 0
default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]
END"#;
const NOMAD: &str = "rm /usr/sbin/dockerd; ln -s /opt/nomad /usr/local/bin";
/// The task of the job `shop`. It serves its own name and the pages of the others. `raw_exec` has
/// the host's resolv.conf.
const TASK: &str = r#"
cd local
echo shop >index.html
set -- $(ip route show default)
printf 'nameserver %s\nsearch heddle.internal\n' "$3" >resolv.conf
mount --bind resolv.conf /etc/resolv.conf
busybox httpd -f &
for name in web api; do
    until busybox wget -q -O "$name" "http://$name/"; do sleep 0.1; done
done
wait"#;
const JOB: &str = r#"
job "shop" {
  group "front" {
    network {
      mode = "cni/heddle"
      ARGUMENTS
    }
    task "httpd" {
      driver = "raw_exec"
      config {
        command = "unshare"
        args    = ["--mount", "sh", "/root/task.sh"]
      }
    }
  }
}
"#;

pub fn cases() -> Vec<Case> {
    let needs = |system| {
        [
            Need::Variable(SYSTEM),
            Need::Variable(system),
            Need::Variable(RELEASE),
            Need::Link("vxlan"),
        ]
    };
    vec![
        Case::new(
            "runtimes::docker_podman_and_nomad_reach_each_other_by_name",
            || reach_each_other_by_name(SYSTEM, "heddle"),
        )
        .needs(needs(SYSTEM)),
        Case::new(
            "runtimes::current_docker_podman_and_nomad_share_a_network",
            || reach_each_other_by_name(CURRENT_DOCKER, "store"),
        )
        .needs(needs(CURRENT_DOCKER)),
    ]
}

fn reach_each_other_by_name(docker_system: &'static str, network: &str) -> Result {
    let is_isolated = network != "heddle";
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    fabric.switch(2)?;
    let host = |name, switch, number, runtime| {
        let system = if name == "docker" {
            docker_system
        } else {
            SYSTEM
        };
        let machine = Machine::with_system(system, &fabric, name, switch, number)?;
        machine.sh(IMAGE)?;
        machine.sh(runtime)?;
        Host::new(machine, DEB)
    };
    let mut docker = host("docker", 2, 13, DOCKER)?;
    let mut podman = host("podman", 1, 12, PODMAN)?;
    let nomad = host("nomad", 1, 11, NOMAD)?;
    let arguments =
        is_isolated.then(|| format!("cni {{ args = {{ HEDDLE_NETWORKS = {network:?} }} }}"));
    for (path, content) in [
        ("/etc/nomad.d/agent.hcl", &*configuration("nomad", SERVER)),
        ("/root/task.sh", TASK),
        (
            "/root/shop.hcl",
            &JOB.replace("ARGUMENTS", &arguments.unwrap_or_default()),
        ),
    ] {
        nomad.machine.write(path, content)?;
    }
    nomad.sh("systemd-run --unit nomad nomad agent -config /etc/nomad.d")?;
    let in_nomad = format!("CHECKPOINT_DISABLE=1 NOMAD_ADDR=http://{SERVER}:4646 nomad");
    // A client that registers before its server has a key tries again only after half a minute.
    wait::until(TIMEOUT, "Nomad's key", || {
        nomad.sh(&format!(
            "{in_nomad} operator root keyring list | grep -w active"
        ))
    })?;

    let start = Instant::now();
    form_cluster("", &docker, [&podman, &nomad])?;
    let report = |step| eprintln!("{:5.1} s: {step}", start.elapsed().as_secs_f32());
    report("the three machines are a cluster");

    pruned_network_is_reported(&podman)?;

    if is_isolated {
        docker.sh(&format!(
            "docker network create -d heddle --ipam-driver heddle {network}"
        ))?;
        podman.sh(&format!("podman network create -d heddle {network}"))?;
    }
    let serve = |name| {
        format!("sh -c 'echo {name} >/www/index.html; trap exit TERM; httpd -f -h /www & wait'")
    };
    let run = format!("run --detach --network {network} --publish 8080:80 --restart always --name");
    docker.sh(&format!("docker {run} web busybox {}", serve("web")))?;
    podman.sh(&format!(
        "podman {run} api --rootfs /root/image {}",
        serve("api")
    ))?;
    report("the containers of Docker and podman run");
    // It reads the names of the networks when it starts.
    nomad.sh("systemctl restart nomad")?;
    wait::until(TIMEOUT, "the job", || {
        nomad.sh(&format!("{in_nomad} job run -detach /root/shop.hcl"))
    })?;
    report("Nomad has accepted the job");
    expect_pages(&docker, &podman, &nomad)?;
    report("all reach each other by name");
    // Only the job's port is not published, which would keep its packets on the slow path.
    for (host, client, exec) in [
        (&docker, &docker, "docker exec web"),
        (&podman, &podman, "podman exec api"),
        (&nomad, &podman, "podman exec api"),
    ] {
        let fetch = format!("{exec} busybox wget -q -O - http://shop");
        host.wait_for_open_pairs(|| expect_page(client, &fetch, "shop"))?;
    }
    let reached = docker.sh(&format!(r#"for address in $(heddle networks | grep '^{network} ' | grep -o ' 10\.[0-9.]*'); do
            docker run --rm --network heddle busybox busybox ping -c 1 -W 2 $address | grep -o '[01] packets received'; done"#))?;
    assert_eq!(
        reached,
        format!("{} packets received\n", u8::from(!is_isolated)).repeat(3)
    );

    docker.sh("systemctl restart heddle heddle-docker; systemctl restart docker")?;
    expect_pages(&docker, &podman, &nomad).context("restarts")?;
    for host in [&mut docker, &mut podman] {
        host.machine.power_off()?;
        host.machine.boot()?;
    }
    podman.sh("podman start api")?;
    expect_pages(&docker, &podman, &nomad).context("reboot")?;

    docker.sh("docker rm --force web")?;
    podman.sh("podman rm --force --time 0 api")?;
    if is_isolated {
        podman.sh(&format!("podman network rm {network}"))?;
    }
    for (host, runtime) in [(&docker, "docker"), (&podman, "podman")] {
        host.sh(DEB.remove)?;
        let remains = host.sh(&format!(
            "{runtime} network ls | grep heddle || true; find /etc /opt /run /usr /var/lib -name '*heddle*'"
        ))?;
        ensure!(remains.is_empty(), "{runtime}: {remains}");
    }
    Ok(())
}

/// README's commands: `heddle init`, and on the other hosts the command that it prints.
pub fn form_cluster(options: &str, first: &Host, others: [&Host; 2]) -> Result {
    let output = first.sh(&format!("heddle init {options}"))?;
    let join = output.lines().find(|line| line.contains("heddle join "));
    let join = join.with_context(|| output.clone())?;
    others.iter().try_for_each(|host| host.sh(join).map(drop))
}

/// A script that fetches a page, once the network allows it.
pub fn expect_page(host: &Host, fetch: &str, page: &str) -> Result {
    wait::until(TIMEOUT, fetch, || {
        let answer = host.sh(fetch)?;
        ensure!(answer.trim() == page, "{answer}");
        Ok(())
    })
}

/// `doctor` names the command that restores the network.
fn pruned_network_is_reported(podman: &Host) -> Result {
    podman.sh("podman network prune --force")?;
    let findings: Vec<Value> =
        serde_json::from_str(&podman.expect_failure("heddle doctor --json")?.stdout)?;
    let finding = findings
        .iter()
        .find(|finding| finding["check"] == "runtimes");
    podman.sh(finding
        .and_then(|finding| finding["remedy"].as_str())
        .context("no remedy")?)?;
    podman.sh("heddle doctor --verbose | grep '^ok .*podman 5'")?;
    // An upgrade accepts the user's network, and an installation restores a missing one.
    let install = "heddle install --from /usr/lib/heddle/heddle-cni";
    podman
        .sh(&format!("{install}; podman network rm heddle; {install}"))
        .map(drop)
}

fn expect_pages(docker: &Host, podman: &Host, nomad: &Host) -> Result {
    for (host, exec, url, page) in [
        (docker, "docker exec web", "api", "api"),
        (podman, "podman exec api", "web", "web"),
        (docker, "docker exec web", "shop.heddle.internal", "shop"),
        (
            podman,
            "podman exec api",
            "front.shop.heddle.internal",
            "shop",
        ),
        // What the job has fetched by name.
        (podman, "podman exec api", "shop/web", "web"),
        (docker, "docker exec web", "shop/api", "api"),
        // The published ports.
        (nomad, "", "192.0.2.13:8080", "web"),
        (nomad, "", "192.0.1.12:8080", "api"),
    ] {
        let fetch = format!("{exec} busybox wget -q -O - http://{url}");
        expect_page(host, &fetch, page).with_context(|| {
            nomad
                .sh("journalctl --unit nomad --lines 30")
                .unwrap_or_default()
        })?;
    }
    Ok(())
}
