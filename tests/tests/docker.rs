//! Docker's containers on the overlay, with the real dockerd. One case, because dockerd is slow to start.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::docker::{self, Docker, IMAGE};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{ruleset, sh};
use lab::overlay::{self, Cluster, Member, Placed, gossip_config};
use lab::probe::{TcpEcho, exchange, ping, ping_within};
use lab::{Case, Need, Result, Space, cases, shipped, wait};
use nix::sys::signal::Signal;
use serde_json::Value;

const HEDDLE: &str = "/opt/cni/heddle";
const NODE: &str = "192.0.1.11";
/// The name server of the host. It does not exist, so that only the daemon can answer.
const RESOLVER: &str = "192.0.1.53";
const MAC: &str = "02:00:00:00:00:42";

pub fn cases() -> Vec<Case> {
    let needs: Vec<Need> = [
        &overlay::NEEDS[..],
        &docker::NEEDS,
        &[Need::Program("dig"), Need::Program("curl")],
    ]
    .concat();
    cases![needs; containers_use_the_overlay]
}

/// Docker on the first node, and the pod `remote` on the second.
struct Site {
    docker: Docker,
    cluster: Cluster,
    remote: Placed,
}

fn containers_use_the_overlay() -> Result {
    let mut site = Site::new()?;
    site.container_is_connected()?;
    site.mistakes_are_refused()?;
    site.running_container_is_connected()?;
    site.host_with_a_local_resolver_has_names()?;
    site.restarts_keep_containers()?;
    let mut site = site.reboot()?;
    site.removal_leaves_nothing()
}

impl Site {
    fn new() -> Result<Site> {
        let mut cluster = Cluster::new(&gossip_config(&[NODE], "names = true"))?;
        drop(cluster.members.pop());
        let node = cluster.members[0].node.clone();
        sh(
            node.space(),
            &format!("rm -f /etc/resolv.conf; echo nameserver {RESOLVER} >/etc/resolv.conf"),
        )?;
        // dockerd sets this policy if forwarding was off at its start.
        sh(node.space(), "iptables -P FORWARD DROP")?;
        let mut docker = Docker::new(&node)?;
        docker.start_driver(HEDDLE)?;
        docker.start(&["--live-restore"])?;
        cluster.start()?;
        cluster.ready()?;
        let remote = cluster.members[1]
            .add_pod_with_args("remote", "IgnoreUnknown=1;K8S_POD_NAME=remote")?;
        docker.wait_for_network()?;
        docker.import_image()?;
        Ok(Site {
            docker,
            cluster,
            remote,
        })
    }

    fn container_is_connected(&self) -> Result {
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

        wait::until(wait::TIMEOUT, "name of the pod", || {
            self.docker.run("exec web ping -c1 remote")
        })?;
        self.docker.run(&format!(
            "run --rm --network heddle {IMAGE} ping -c1 remote.heddle.internal"
        ))?;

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

    fn mistakes_are_refused(&self) -> Result {
        let [ipv4, _] = self.fixed_addresses()?;
        let _service = TcpEcho::start(self.local().node.space(), "0.0.0.0:2222".parse()?)?;
        let run = |options: &str| format!("run --rm --network heddle {options} {IMAGE} sleep 0");
        for (words, message) in [
            (run("-p 8080:80"), "host port 8080/tcp is in use"),
            (run("-p 2222:22"), "in use by a program of this host"),
            (run("-p 80"), "needs one fixed host port"),
            (run(&format!("--ip {ipv4}")), &ipv4.to_string()),
            (
                run(&format!("--mac-address {MAC}")),
                "another container has the MAC",
            ),
            (
                "network create -d heddle --ipam-driver heddle second".into(),
                "has one network",
            ),
            ("network create -d heddle second".into(), "has one network"),
        ] {
            let output = self.docker.client(&words).output()?;
            assert!(output.stderr.contains(message), "{words}: {output:?}");
        }
        for words in ["docker", "docker --remove"] {
            let output = self.docker.command(HEDDLE, words).output()?;
            assert!(output.stderr.contains("is running"), "{output:?}");
        }
        let call = "curl -sS --unix-socket /run/docker/plugins/heddle.sock http://heddle/NetworkDriver.Join --data-binary @-";
        let send = |size| {
            self.docker
                .command("env", call)
                .stdin(vec![b'['; size])
                .output()
        };
        assert!(send(100)?.stdout.contains("cannot decode"));
        assert!(!send(17 << 20)?.stdout.contains("cannot decode"));
        let output = self
            .docker
            .command("setpriv", &format!("--reuid 1 {call}"))
            .output()?;
        assert!(!output.status.success(), "{output:?}");
        self.expect_pods(&["web"])
    }

    fn running_container_is_connected(&self) -> Result {
        self.docker
            .run("network create --internal --subnet 172.29.0.0/24 other")?;
        self.docker.run(&format!(
            "run -d --name two --network other {IMAGE} sleep 600"
        ))?;
        self.docker
            .run("network connect --alias second heddle two")?;
        self.expect_pods(&["two", "web"])?;
        let addresses = self.addresses_of("two")?;
        self.wait_for_name("second", &addresses)?;
        ping(self.remote.pod.space(), addresses[0])?;
        // Docker's resolver still knows the other network.
        self.docker.run("exec two ping -c1 two.other")?;
        self.docker.run("exec two ping -c1 remote")?;
        self.docker.run("network disconnect heddle two")?;
        self.wait_for_name("second", &[])?;
        self.docker.run("rm -f two").map(drop)
    }

    fn host_with_a_local_resolver_has_names(&self) -> Result {
        let use_resolver = |address| {
            sh(
                self.local().node.space(),
                &format!("echo nameserver {address} >/etc/resolv.conf"),
            )
        };
        use_resolver("127.0.0.53")?;
        self.start("--name stub -p 8081:80")?;
        wait::until(wait::TIMEOUT, "name of the pod", || {
            self.docker.run("exec stub ping -c1 remote")
        })?;
        let file = self.docker.run("exec stub busybox cat /etc/resolv.conf")?;
        assert_eq!(file.matches("\nnameserver").count(), 1, "{file}");
        use_resolver(RESOLVER).map(drop)
    }

    fn restarts_keep_containers(&mut self) -> Result {
        self.expect_pods(&["stub", "web"])?;
        self.docker.stop_driver(Signal::SIGKILL)?;
        self.docker.stop()?;
        self.cluster.members[0].stop(true)?;
        self.cluster.members[0].start()?;
        self.docker.start_driver(HEDDLE)?;
        self.docker.start(&["--live-restore"])?;
        self.docker.wait_for_network()?;
        self.cluster.ready()?;
        // Only a lease that is older than a minute can be collected.
        sh(
            self.local().node.space(),
            "touch -d yesterday /var/lib/cni/networks/heddle/*",
        )?;
        self.heddle("gc")?;
        self.expect_pods(&["stub", "web"])?;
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
        self.docker.run("rename stub renamed")?;
        self.docker.start_driver(HEDDLE)?;
        self.expect_pods(&["renamed", "web"])?;
        self.wait_for_name("renamed", &self.addresses_of("renamed")?)?;
        self.wait_for_name("stub", &[])
    }

    /// A power failure, after which Docker starts `web` before the node is ready. The container `renamed` has no restart policy.
    fn reboot(self) -> Result<Site> {
        let Site {
            docker,
            mut cluster,
            remote,
        } = self;
        drop(docker);
        let member = &mut cluster.members[0];
        member.stop(true)?;
        sh(
            member.node.space(),
            "ip link delete cbr0; nft flush ruleset; rm /run/heddle/cni-status",
        )?;
        wait::until(wait::TIMEOUT, "end of the containers", || {
            let links = sh(member.node.space(), "ip -o link show type veth")?;
            ensure!(!links.contains(": veth"), "{links}");
            Ok(())
        })?;
        let mut docker = Docker::new(&member.node)?;
        docker.start_driver(HEDDLE)?;
        docker.start(&[])?;
        docker.wait_for_log("waiting for the node")?;
        member.start()?;
        cluster.ready()?;
        docker.wait_for_network()?;
        let site = Site {
            docker,
            cluster,
            remote,
        };
        site.expect_pods(&["web"])?;
        site.web_works()?;
        site.wait_for_name("renamed", &[])?;
        Ok(site)
    }

    fn removal_leaves_nothing(&mut self) -> Result {
        self.docker.stop_driver(Signal::SIGTERM)?;
        let output = self.docker.command(HEDDLE, "docker --remove").output()?;
        assert!(output.stderr.contains("active endpoints"), "{output:?}");
        self.docker.start_driver(HEDDLE)?;
        // A node that has lost its pod CIDR disables the conflist, and waits for the deletion of its pods.
        self.cluster.members[0].stop(false)?;
        let (host, conflist) = (
            self.local().node.space(),
            "/etc/cni/net.d/10-heddle.conflist",
        );
        sh(host, &format!("mv {conflist} {conflist}.fenced"))?;
        self.docker.run("rm -f web")?;
        self.expect_pods(&[])?;
        sh(host, &format!("mv {conflist}.fenced {conflist}"))?;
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
                "ip link; ls /run/docker/plugins /var/lib/cni/*/heddle* 2>&1 || true",
            )?;
        for trace in [
            "docker-",
            "heddle_docker",
            "dkr",
            "heddle.sock",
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

    /// Checks the name, both addresses and the published port of `web`. Returns its namespace.
    fn web_works(&self) -> Result<Space> {
        let (web, addresses) = (self.docker.network_of("web")?, self.fixed_addresses()?);
        self.wait_for_name("web", &addresses)?;
        let _server = TcpEcho::start(&web, "[::]:80".parse()?)?;
        let (pod, other_host) = (
            self.remote.pod.space(),
            self.cluster.members[1].node.space(),
        );
        for (client, server) in [
            (pod, SocketAddr::new(addresses[0], 80)),
            (pod, SocketAddr::new(addresses[1], 80)),
            (other_host, format!("{NODE}:8080").parse()?),
            (other_host, "[fd00:1::11]:8080".parse()?),
            (self.local().node.space(), "127.0.0.1:8080".parse()?),
        ] {
            wait::until(wait::TIMEOUT, &format!("connection to {server}"), || {
                exchange(client, server, b"hello")
            })?;
        }
        Ok(web)
    }

    fn local(&self) -> &Member {
        &self.cluster.members[0]
    }

    fn start(&self, options: &str) -> Result {
        let started = self.docker.run(&format!(
            "run -d --network heddle {options} {IMAGE} sleep 600"
        ));
        started.map(drop).with_context(|| self.docker.logs())
    }

    fn heddle(&self, words: &str) -> Result<String> {
        self.docker.command(HEDDLE, words).ok()
    }

    fn pods(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.heddle("pods --json")?)?)
    }

    /// Waits until `heddle pods` shows exactly these names.
    fn expect_pods(&self, expected: &[&str]) -> Result {
        let attempt = || {
            let pods = self.pods()?;
            let all = pods.as_array().context("a list")?.iter();
            let mut names: Vec<_> = all.map(|pod| pod["name"].as_str().unwrap_or("")).collect();
            names.sort_unstable();
            ensure!(names == expected, "{pods:#}");
            Ok(())
        };
        wait::until(wait::TIMEOUT, &format!("pods {expected:?}"), attempt)
            .with_context(|| self.docker.logs())
    }

    fn addresses_of(&self, name: &str) -> Result<Vec<IpAddr>> {
        let pods = self.pods()?;
        let pod = pods
            .as_array()
            .into_iter()
            .flatten()
            .find(|pod| pod["name"] == name);
        Ok(serde_json::from_value(
            pod.context(name.to_owned())?["addresses"].clone(),
        )?)
    }

    /// Waits until the second node resolves a name to these addresses.
    fn wait_for_name(&self, name: &str, addresses: &[IpAddr]) -> Result {
        let server = host(&self.cluster.members[1], 0, "1")?;
        let name = format!("{name}.heddle.internal");
        wait::until(wait::TIMEOUT, &name, || {
            let answers = sh(
                self.remote.pod.space(),
                &format!("dig +short @{server} {name} A {name} AAAA"),
            )?;
            let found: Vec<IpAddr> = answers
                .lines()
                .map(str::parse)
                .collect::<std::result::Result<_, _>>()?;
            ensure!(found == addresses, "{found:?}");
            Ok(())
        })
    }

    fn fixed_addresses(&self) -> Result<[IpAddr; 2]> {
        Ok([host(self.local(), 0, "200")?, host(self.local(), 1, "200")?])
    }

    fn gateway(&self) -> Result<IpAddr> {
        host(self.local(), 0, "1")
    }
}

/// The address with this last part in the first or second pod CIDR of a node.
fn host(member: &Member, index: usize, last: &str) -> Result<IpAddr> {
    let status = member.status()?;
    let cidr = status["pod_cidrs"][index].as_str().context("pod CIDR")?;
    let (network, _) = cidr.split_once('/').context("prefix length")?;
    Ok(format!("{}{last}", network.trim_end_matches('0')).parse()?)
}
