//! The addresses of containers.

use std::time::Duration;

use anyhow::Context;
use lab::docker::{Docker, IMAGE, Release};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::overlay::{Member, gossip_config};
use lab::probe::ping_within;
use lab::{Fabric, Result, shipped};
use serde_json::Value;

use super::site::{HEDDLE, MAC, NODE, Site, host};

pub fn node_without_ipv4_has_containers() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let mut member = Member::new(&fabric, "n1", 1, 11, &gossip_config(&[NODE], ""))?;
    sh(
        member.node.space(),
        r#"sed -i 's|^cluster_cidrs.*|cluster_cidrs = ["fd00:32::/48"]|' /etc/heddle/heddle.toml"#,
    )?;
    let mut docker = Docker::new(&member.node, Release::Current)?;
    docker.start_driver(HEDDLE)?;
    docker.start(&[])?;
    member.start()?;
    member.wait_ready(0)?;
    let other = member.add_pod("other")?.addresses[0];
    docker.wait_for_network()?;
    docker.import_image()?;
    let pinged = docker.run(&format!(
        "run --rm --network heddle {IMAGE} ping -c1 {other}"
    ));
    pinged.map(drop).with_context(|| docker.logs())
}

impl Site {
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
        let pods = self.pods()?;
        assert!(pods[0]["netns"].is_string(), "CHECK has failed: {pods:#}");
        let doctor = self.docker.command(HEDDLE, "doctor --json").output()?;
        let errors: Value = serde_json::from_str(&doctor.stdout)?;
        assert!(!errors.to_string().contains("docker-"), "{errors:#}");
        Ok(())
    }
}
