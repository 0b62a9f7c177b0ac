//! The addresses of containers.

use std::time::Duration;

use anyhow::{Context, ensure};
use lab::docker::{Docker, IMAGE, Release};
use lab::failure::{Failure, ensure_fails, ensure_fails_with};
use lab::inspect::sh;
use lab::overlay::{Member, gossip_config};
use lab::probe::dns::Server;
use lab::probe::ping_within;
use lab::{Fabric, Result, shipped, wait};
use serde_json::Value;

use super::site::{HEDDLE, MAC, NODE, SERVER, Site, host};

pub fn node_without_ipv4_has_containers() -> Result {
    node_with_one_family("fd00:32::/48", "192.0.1.1")
}

pub fn node_without_ipv6_has_containers() -> Result {
    node_with_one_family("10.32.0.0/16", "[fd00:1::1]")
}

/// The host's name server has the other family.
fn node_with_one_family(range: &str, name_server: &str) -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let _server = Server::start(fabric.space(), name_server, SERVER.1)?;
    let mut member = Member::new(
        &fabric,
        "n1",
        1,
        11,
        &gossip_config(&[NODE], "names = true"),
    )?;
    sh(
        member.node.space(),
        &format!(
            r#"sed -i 's|^cluster_cidrs.*|cluster_cidrs = ["{range}"]|' /etc/heddle/heddle.toml
            rm -f /etc/resolv.conf; echo nameserver {name_server} | tr -d [] >/etc/resolv.conf"#
        ),
    )?;
    let mut docker = Docker::new(&member.node, Release::Current)?;
    docker.start_driver(HEDDLE)?;
    docker.start(&[])?;
    member.start()?;
    member.wait_ready(0)?;
    let other = member
        .add_pod_with_args("other", "IgnoreUnknown=1;K8S_POD_NAME=other")?
        .addresses[0];
    docker.wait_for_network()?;
    docker.import_image()?;
    let run = |command: &str| {
        let words = format!("run --rm --network heddle {IMAGE} busybox {command}");
        docker.run(&words).with_context(|| docker.logs())
    };
    run(&format!("ping -c1 {other}"))?;
    let kind = if other.is_ipv4() { "a" } else { "aaaa" };
    for (kind, name, expected) in [
        (kind, "other.", other),
        ("a", "outside.example.", SERVER.1.into()),
    ] {
        let output = run(&format!("nslookup -type={kind} {name}"))?;
        assert!(
            output.ends_with(&format!("Address: {expected}")),
            "{output}"
        );
    }
    Ok(())
}

impl Site {
    /// Neighbours that know the previous MAC reach the container at once (moby 36069).
    pub fn restart_keeps_the_addresses(&self) -> Result {
        self.start("--name kept")?;
        self.expect_pods(&["kept", "web"])?;
        let addresses = self.addresses_of("kept")?;
        let web = self.docker.network_of("web")?;
        // An entry that is not updated stays wrong for longer than the test.
        sh(
            &web,
            "sysctl -qw net.ipv4.neigh.eth0.base_reachable_time=3600 net.ipv6.neigh.eth0.base_reachable_time=3600",
        )?;
        for _ in ["start", "restart"] {
            assert_eq!(self.addresses_of("kept")?, addresses);
            for address in &addresses {
                ping_within(&web, *address, wait::TIMEOUT)?;
            }
            self.docker.run("restart -t 0 kept")?;
            self.expect_pods(&["kept", "web"])?;
        }
        self.docker.run("rm -f kept").map(drop)
    }

    pub fn container_is_connected(&self) -> Result {
        let [ipv4, ipv6] = self.fixed_addresses()?;
        let names = "--name web --hostname www.heddle.internal --network-alias shop";
        self.start(&format!(
            "{names} --restart always -p 8080:80 --ip {ipv4} --ip6 {ipv6} --mac-address {MAC}"
        ))?;
        let web = self.web_works()?;
        for name in ["www", "shop"] {
            self.wait_for_name(name, &[ipv4, ipv6])?;
        }
        assert_eq!(
            lab::inspect::ip_one(&web, "link show eth0")?["address"],
            MAC
        );
        self.heddle(&format!("trace web {}", self.remote.addresses[0]))?;
        self.docker.run(&format!(
            "run -d --name apart --network none {IMAGE} sleep 600"
        ))?;
        ensure_fails_with(
            self.heddle("trace web apart"),
            "apart is not on a Heddle network",
        )?;
        self.docker.run("rm -f apart")?;

        // The first address after the reserved ones, not the neighbour of the requested one.
        self.start("--name next")?;
        self.expect_pods(&["next", "web"])?;
        assert_eq!(self.addresses_of("next")?[0], host(self.local(), 0, "5")?);
        self.docker.run("rm -f next")?;

        let forged = ipv4.to_string().replace(".200", ".201");
        sh(
            &web,
            &format!(
                "ip address add {forged}/32 dev eth0; ip route add {} dev eth0 src {forged}",
                self.gateway()?
            ),
        )?;
        ensure_fails(
            ping_within(&web, self.gateway()?, Duration::from_millis(300)),
            Failure::TimedOut,
        )?;
        sh(&web, &format!("ip address del {forged}/32 dev eth0"))?;

        if self.local().status()?["fast_path"]["problem"].is_null() {
            let remote = self.remote.pod.space();
            shipped::wait_for_fast_path(remote, &web, ipv4, || self.local().status())?;
        }
        wait::until(wait::TIMEOUT, "successful CHECK", || {
            let pods = self.pods()?;
            ensure!(pods[0]["netns"].is_string(), "{pods:#}");
            Ok(())
        })?;
        let doctor = self.docker.command(HEDDLE, "doctor --json").output()?;
        let errors: Value = serde_json::from_str(&doctor.stdout)?;
        assert!(!errors.to_string().contains("docker-"), "{errors:#}");
        Ok(())
    }
}
