//! Docker's containers in further networks, with containers of `cnitool` on the other node.

use std::net::IpAddr;

use anyhow::{Context, ensure};
use lab::docker::{IMAGE, Release};
use lab::failure::ensure_fails_with;
use lab::inspect::sh;
use lab::probe::{TcpEcho, exchange};
use lab::{Result, wait};
use nix::sys::signal::Signal;

use super::site::{HEDDLE, NODE, Resolver, SERVER, Site};
use crate::networks::boundaries::expect_datagram;
use crate::networks::containers::{Containers, Party, wait_for_matrix};

pub const CREATE: &str = "network create -d heddle --ipam-driver heddle";

pub fn current_docker_isolates_networks() -> Result {
    networks_are_isolated(Site::new(Release::Current, Resolver::Resolved)?)
}

pub fn debian_docker_isolates_networks() -> Result {
    networks_are_isolated(Site::new(Release::Debians, Resolver::Remote)?)
}

fn networks_are_isolated(mut site: Site) -> Result {
    let mut remote = Containers::default();
    for (name, networks) in [
        ("shop-db", "back:internal"),
        ("blog-db", "blog"),
        ("proxy", "front"),
        ("plain", "heddle"),
    ] {
        remote.connect(&site.cluster.members[1], name, networks)?;
    }
    let options = "--restart always --stop-timeout 0 --sysctl net.ipv4.conf.all.rp_filter=1";
    site.run_all(&[
        &format!("{CREATE} --ipv6 --internal back"),
        &format!("{CREATE} --ipv6 front"),
        &format!("{CREATE} --opt name=blog my.blog"),
        &format!("create --name app {options} --network back -p 8080:80 {IMAGE} sleep 600"),
        "network connect --alias api front app",
        "start app",
        &format!(
            "run -d --name worker {options} --network back --link app:linked {IMAGE} sleep 600"
        ),
    ])?;
    site.first_instruction_connects(&remote)?;
    site.app_works(&remote, "back:internal,front")?;
    site.gwbridge_carries_nothing(&remote)?;
    assert_eq!(site.resolve("worker", "db")?, [remote["shop-db"].ipv4()]);
    assert_eq!(
        site.resolve("worker", "linked")?,
        [site.address_in("back")?]
    );
    for name in ["example.com", "proxy", "plain"] {
        ensure_fails_with(site.resolve("worker", name), "ServFail")?;
    }
    expect_datagram(
        &site.docker.network_of("worker")?,
        SERVER.0,
        site.cluster.fabric.space(),
        false,
    )?;
    remote["shop-db"].expect_failure("api", "ServFail")?;

    site.docker.stop()?;
    site.docker.start(&["--live-restore"])?;
    site.docker.wait_for_network()?;
    site.app_works(&remote, "back:internal,front")
        .context("live-restore")?;
    let mut site = site.boot_again()?;
    site.app_works(&remote, "back:internal,front")
        .context("boot")?;

    site.run_all(&["network connect heddle app", "network connect my.blog app"])?;
    site.app_works(&remote, "back:internal,front,heddle,blog")?;
    site.run_all(&[
        "network disconnect back app",
        "network disconnect heddle app",
    ])?;
    site.app_works(&remote, "front,blog")
        .context("without the first interface")?;
    assert_eq!(site.resolve("app", "db")?, [remote["blog-db"].ipv4()]);
    site.run_all(&["restart app"])?;
    site.app_works(&remote, "front,blog").context("restart")?;
    site.other_driver_is_reported(&remote)?;

    site.run_all(&[
        &format!("{CREATE} --opt com.docker.network.bridge.enable_icc=true my.net"),
        "network connect my.net worker",
        // The network `heddle` has both families, so Docker moves the gateway of a container
        // without ports there.
        &format!("run -d --name moved --network my.net {IMAGE} sleep 600"),
        "network connect heddle moved",
        "rm -f moved",
    ])?;
    ensure!(site.heddle("networks")?.contains("my-net-"));
    site.run_all(&["rm -f app worker"])?;
    site.expect_pods(&[])?;
    remote["proxy"].expect_failure("api.heddle.internal", "NXDomain")?;
    site.docker.stop_driver(Signal::SIGTERM)?;
    site.heddle("docker --remove")?;
    ensure!(!site.docker.run("network ls")?.contains("heddle"));
    site.docker
        .command("test", "! -e /var/lib/heddle/docker-networks.json")
        .ok()
        .map(drop)
}

impl Site {
    fn run_all(&self, commands: &[&str]) -> Result {
        commands
            .iter()
            .try_for_each(|words| self.docker.run(words).map(drop))
            .with_context(|| self.docker.logs())
    }

    fn address_in(&self, network: &str) -> Result<IpAddr> {
        Ok(self
            .docker
            .run(&format!(
                "inspect -f {{{{.NetworkSettings.Networks.{network}.IPAddress}}}} app"
            ))?
            .parse()?)
    }

    fn first_instruction_connects(&self, remote: &Containers) -> Result {
        let (own, foreign) = (remote["blog-db"].ipv4(), remote["plain"].ipv4());
        let _server = TcpEcho::start(remote["blog-db"].space(), (own, 80).into())?;
        self.run_all(&[&format!(
            "run --rm --network my.blog {IMAGE} busybox nc -w 10 db 80"
        )])?;
        let output = self
            .docker
            .client(&format!(
                "run --rm --network my.blog {IMAGE} ping -c 1 -W 1 {foreign}"
            ))
            .output()?;
        ensure!(output.stdout.contains("100% packet loss"), "{output:?}");
        Ok(())
    }

    /// A container that routes through its interface in `docker_gwbridge` reaches neither another
    /// network nor the outside.
    fn gwbridge_carries_nothing(&self, remote: &Containers) -> Result {
        let app = self.docker.network_of("app")?;
        let plain = remote["plain"].ipv4().to_string();
        for (address, server) in [
            (plain.as_str(), remote["plain"].space()),
            (SERVER.0, self.cluster.fabric.space()),
        ] {
            let route = format!("{address} via 248.18.0.1 dev gw0");
            sh(&app, &format!("ip link set gw0 up; ip route add {route}"))?;
            expect_datagram(&app, address, server, false)?;
            sh(&app, "ip link set gw0 down")?;
        }
        let report = self.docker.command(HEDDLE, "doctor").output()?.stdout;
        for false_alarm in ["another driver's", "no usable network namespace"] {
            ensure!(!report.contains(false_alarm), "{report}");
        }
        Ok(())
    }

    /// Its connections, its names and its published port.
    fn app_works(&self, remote: &Containers, networks: &str) -> Result {
        remote["proxy"]
            .wait_for_answer("api", &[self.address_in("front")?])
            .with_context(|| self.docker.logs())?;
        let app = self.docker.network_of("app")?;
        let inspected: serde_json::Value = serde_json::from_str(&self.docker.run("inspect app")?)?;
        let interfaces = inspected[0]["NetworkSettings"]["Networks"].to_string();
        // Heddle knows Docker's network `my.blog` as `blog`.
        let interfaces = interfaces.replace("my.blog", "blog");
        let local = [
            Party::new(&app, networks)?.inspected(&interfaces)?,
            Party::new(&self.docker.network_of("worker")?, "back:internal")?,
        ];
        wait_for_matrix(&[&local[..], &remote.parties()?].concat()).context(networks.to_owned())?;
        assert_eq!(self.resolve("app", "proxy")?, [remote["proxy"].ipv4()]);
        assert_eq!(self.resolve("app", "example.com")?, [SERVER.1]);
        let _server = TcpEcho::start(&app, "[::]:80".parse()?)?;
        for client in [self.cluster.fabric.space(), remote["plain"].space()] {
            let published = format!("{NODE}:8080").parse()?;
            wait::until(wait::TIMEOUT, "the port", || {
                exchange(client, published, b"hello")
            })
            .with_context(|| self.docker.logs())?;
        }
        expect_datagram(&app, SERVER.0, self.cluster.fabric.space(), true)
    }

    /// A container of Docker's bridge driver is masqueraded, but does not count as the host.
    /// Without `direct_access`, it reaches not even a container of the default network.
    fn other_driver_is_reported(&self, remote: &Containers) -> Result {
        self.run_all(&[
            "network create --subnet 172.29.0.0/24 aside",
            &format!("run -d --name outsider --network aside {IMAGE} sleep 600"),
            "network connect aside app",
        ])?;
        for name in ["plain", "proxy"] {
            expect_datagram(
                &self.docker.network_of("outsider")?,
                &remote[name].ipv4().to_string(),
                remote[name].space(),
                false,
            )?;
        }
        assert_eq!(
            self.resolve("app", "outsider")?,
            [IpAddr::from([172, 29, 0, 2])]
        );
        assert_eq!(self.resolve("app", "proxy")?, [remote["proxy"].ipv4()]);
        expect_datagram(
            &self.docker.network_of("app")?,
            &remote["proxy"].ipv4().to_string(),
            remote["proxy"].space(),
            true,
        )?;
        wait::until(wait::TIMEOUT, "the finding", || {
            let report = self.docker.command(HEDDLE, "doctor").output()?.stdout;
            ensure!(
                report.contains("container app: another driver's")
                    && !report.contains("does not resolve"),
                "{report}"
            );
            Ok(())
        })
    }
}
