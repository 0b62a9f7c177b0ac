//! Restarts, a reboot, and the removal of the driver.

use std::fs;
use std::net::IpAddr;

use anyhow::ensure;
use lab::docker::Docker;
use lab::inspect::{ruleset, sh};
use lab::{Result, wait};
use nix::sys::signal::Signal;

use super::site::{HEDDLE, Site};

impl Site {
    pub fn restarts_keep_containers(&mut self) -> Result {
        self.start("--name other -p 8081:80")?;
        self.expect_pods(&["other", "web"])?;
        self.docker.stop_driver(Signal::SIGKILL)?;
        self.docker.stop()?;
        self.cluster.members[0].stop(true)?;
        self.cluster.members[0].start()?;
        // dockerd repeats its calls until the driver is back.
        self.docker.start(&["--live-restore"])?;
        wait::until(wait::TIMEOUT, "start of dockerd", || {
            self.docker.command("test", "-e /run/docker.sock").ok()
        })?;
        self.docker.start_driver(HEDDLE)?;
        self.docker.wait_for_network()?;
        self.cluster.ready()?;
        // Only a lease that is older than a minute can be collected.
        sh(
            self.local().node.space(),
            "touch -d yesterday /var/lib/cni/networks/heddle/*",
        )?;
        self.heddle("gc")?;
        self.expect_pods(&["other", "web"])?;
        self.web_works()?;
        self.expect_held(8081)?;
        for words in [
            "network connect app web",
            "network disconnect app web",
            "restart -t 0 other",
        ] {
            self.docker.run(words)?;
        }
        self.web_works()?;

        // An endpoint whose end the driver has missed.
        let call = |path: &str, body: &str| {
            let words = format!(
                "-fsS --unix-socket /run/docker/plugins/heddle.sock http://heddle/{path} -d {body}"
            );
            self.docker.command("curl", &words).ok()
        };
        let mac = r#""02:00:00:00:00:43""#;
        call(
            "IpamDriver.RequestAddress",
            &format!(
                r#"{{"PoolID":"10.32.0.0/16","Options":{{"com.docker.network.endpoint.macaddress":{mac}}}}}"#
            ),
        )?;
        call(
            "NetworkDriver.CreateEndpoint",
            &format!(r#"{{"EndpointID":"lost","Interface":{{"MacAddress":{mac}}}}}"#),
        )?;
        self.docker.stop_driver(Signal::SIGTERM)?;
        self.docker.run("rename other renamed")?;
        self.docker.start_driver(HEDDLE)?;
        self.expect_pods(&["renamed", "web"])?;
        self.wait_for_name("renamed", &self.addresses_of("renamed")?)?;
        self.wait_for_name("other", &[])
    }

    /// A power failure, after which Docker starts `web` before the node is ready. The container
    /// `renamed` has no restart policy.
    pub fn reboot(self) -> Result<Site> {
        let site = self.boot_again()?;
        site.expect_pods(&["web"])?;
        site.web_works()?;
        site.host_resolves_names()?;
        site.wait_for_name("renamed", &[])?;
        Ok(site)
    }

    pub fn boot_again(self) -> Result<Site> {
        let Site {
            docker,
            resolved,
            mut cluster,
            remote,
            server,
        } = self;
        let release = docker.release;
        drop(docker);
        let member = &mut cluster.members[0];
        member.stop(true)?;
        sh(
            member.node.space(),
            "ip link delete cbr0; nft flush ruleset; cd /run/heddle; rm -f cni-status networks.json",
        )?;
        wait::until(wait::TIMEOUT, "end of the containers", || {
            let links = sh(member.node.space(), "ip -o link show type veth")?;
            ensure!(!links.replace("vethdns", "").contains(": veth"), "{links}");
            Ok(())
        })?;
        let mut docker = Docker::new(&member.node, release)?;
        docker.start_driver(HEDDLE)?;
        docker.start(&[])?;
        docker.wait_for_log("waiting for the node")?;
        member.start()?;
        cluster.ready()?;
        docker.wait_for_network()?;
        Ok(Site {
            docker,
            resolved,
            cluster,
            remote,
            server,
        })
    }

    pub fn removal_leaves_nothing(&mut self) -> Result {
        self.docker.stop_driver(Signal::SIGTERM)?;
        let output = self.docker.command(HEDDLE, "docker --remove").output()?;
        assert!(output.stderr.contains("active endpoints"), "{output:?}");
        self.docker.start_driver(HEDDLE)?;
        self.cluster.members[0].stop(false)?;
        self.docker.run("rm -f web")?;
        self.expect_pods(&[])?;
        self.docker.run("network prune -f")?;
        self.docker.wait_for_network()?;
        self.docker.stop_driver(Signal::SIGTERM)?;
        assert!(self.heddle("docker --remove")?.contains("removed"));
        let networks = self.docker.run("network ls")?;
        assert!(!networks.contains("heddle"), "{networks}");

        let node = &self.local().node;
        let state = ruleset(node.space())?
            + &sh(
                node.space(),
                "ip link; ls /run/heddle /run/docker/plugins /var/lib/cni/*/heddle* 2>&1 || true",
            )?;
        for trace in [
            "docker-",
            "heddle_docker",
            "_gwbridge",
            "dkr",
            "name-servers",
            "plugins:\nheddle.sock",
            "8080",
            "8081",
        ] {
            assert!(!state.contains(trace), "{trace}: {state}");
        }
        let leases = node
            .run(|| fs::read_dir("/var/lib/cni/networks/heddle"))?
            .flatten();
        assert_eq!(
            leases
                .filter(|file| file.file_name().to_string_lossy().parse::<IpAddr>().is_ok())
                .count(),
            0
        );
        Ok(())
    }
}
