//! Hosts with ufw, firewalld or nftables.service: `make test-firewalls`.
//!
//! Each host has a twin that never gets Heddle. At each stage, a neighbour gets the same answers
//! from both for all that is not Heddle's.
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use ipnetwork::IpNetwork;
use lab::inspect::sh;
use lab::probe::dns::Server;
use lab::probe::{Forbidden, TcpEcho, echo_byte, open_echo};
use lab::systemd::Machine;
use lab::systemd::docker::{DOCKER, IMAGE};
use lab::{Case, Fabric, Need, Node, Result, guide, number_in_environment, repeat_during, wait};

use crate::systemd::host::{DEB, Host, RELEASE, TIMEOUT};
use crate::systemd::runtimes::{PODMAN, expect_page};

/// The variable with the directory of the system, which `tests/fresh.sh firewalls` creates.
pub const SYSTEM: &str = "HEDDLE_FIREWALLS";
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Servers on an open and a closed port, and one in a second network, a bridge with a further
/// guest. `$N` is the number of the host.
const SITE: &str = r#"
cat >/etc/systemd/system/site.service <<END
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip netns add inner
ExecStart=ip netns add guest
ExecStart=ip link add eth1 up type bridge nf_call_iptables 1 nf_call_ip6tables 1
ExecStart=ip link add vnet0 up master eth1 type veth peer name eth0 netns inner
ExecStart=ip link add vnet1 up master eth1 type veth peer name eth0 netns guest
ExecStart=ip -n guest link set eth0 up
ExecStart=ip -n guest address add 172.31.$N.3/24 dev eth0
ExecStart=ip -n guest address add fd31:$N::3/64 dev eth0 nodad
ExecStart=ip address add 172.31.$N.1/24 dev eth1
ExecStart=ip address add fd31:$N::1/64 dev eth1 nodad
ExecStart=ip -n inner link set eth0 up
ExecStart=ip -n inner address add 172.31.$N.2/24 dev eth0
ExecStart=ip -n inner address add fd31:$N::2/64 dev eth0 nodad
ExecStart=ip -n inner route add default via 172.31.$N.1
ExecStart=ip -n inner route add default via fd31:$N::1
ExecStart=nsenter --net=/run/netns/inner busybox httpd
ExecStart=busybox httpd -p 2222
ExecStart=busybox httpd -p 5432
[Install]
WantedBy=multi-user.target
END
systemctl enable --now site"#;
/// podman's containers share their root directory.
const SERVE: &str =
    "sh -c 'hostname >/dev/shm/index.html; trap exit TERM; httpd -f -h /dev/shm & wait'";

/// A kind of host. The scripts get its number as `$N`, and the command of a web server as `$SERVE`.
struct Kind {
    /// The section of the guide.
    name: &'static str,
    runtime: &'static str,
    /// Enables the firewall with the open port 2222, and starts a container of another driver at
    /// 10.`$N`.0.2 with the port 9090.
    set_up: &'static str,
    reload: &'static str,
    /// Prints the settings of the firewall.
    settings: &'static str,
    /// Starts the container `api` with the port 8080, also at each boot.
    start: &'static str,
    /// Runs a command in that container.
    exec: &'static str,
    remove: &'static str,
}

const UFW: Kind = Kind {
    name: "ufw",
    runtime: DOCKER,
    set_up: r#"ufw allow 2222/tcp; ufw --force enable; systemctl enable ufw
        docker network create --subnet 10.$N.0.0/24 other
        eval "docker run --detach --restart always --network other --publish 9090:80 busybox $SERVE""#,
    reload: "ufw reload",
    settings: "ufw status verbose",
    start: r#"eval "docker run --detach --restart always --network heddle --publish 8080:80 --name api --hostname api busybox $SERVE""#,
    exec: "docker exec api",
    remove: "docker rm --force api",
};
const FIREWALLD: Kind = Kind {
    name: "firewalld",
    runtime: PODMAN,
    set_up: r#"systemctl enable --now firewalld; firewall-cmd --permanent --add-port=2222/tcp; firewall-cmd --reload
        ln -s /opt/podman5/bin/podman /usr/bin; podman network create --disable-dns --subnet 10.$N.0.0/24 other
        mkdir -p /etc/containers/systemd
        cat >/etc/containers/systemd/other.container <<END
[Container]
Rootfs=/root/image
Network=other
IP=10.$N.0.2
PublishPort=9090:80
CgroupsMode=enabled
Exec=$SERVE
[Install]
WantedBy=multi-user.target
END
        # firewalld removes the rules of a container that starts before it, and a host would then differ from its twin by chance.
        mkdir /etc/systemd/system/other.service.d
        printf '[Unit]\nAfter=firewalld.service\n[Service]\nExecStartPre=firewall-cmd --state\n' >/etc/systemd/system/other.service.d/order.conf
        systemctl daemon-reload; systemctl start other"#,
    reload: "firewall-cmd --reload",
    settings: "firewall-cmd --permanent --list-all-zones",
    start: r#"sed 's/^Network=.*/Network=heddle/; s/^IP=.*/ContainerName=api\nHostName=api/; s/9090/8080/' \
            /etc/containers/systemd/other.container >/etc/containers/systemd/api.container
        systemctl daemon-reload; systemctl start api"#,
    exec: "podman exec api",
    remove: "systemctl stop api; rm /etc/containers/systemd/api.container; systemctl daemon-reload",
};
const NFTABLES: Kind = Kind {
    name: "nftables",
    runtime: "rm /usr/sbin/dockerd",
    set_up: r#"cat >/etc/nftables.conf <<END
flush ruleset
table inet filter {
    chain input {
        type filter hook input priority filter; policy drop
        ct state established,related accept
        iif lo accept
        meta l4proto ipv6-icmp accept
        tcp dport 2222 accept
    }
    chain forward {
        type filter hook forward priority filter
    }
}
END
        systemctl enable --now nftables"#,
    reload: "systemctl reload nftables",
    settings: "nft list chain inet filter forward",
    start: r#"mkdir -p /etc/netns/api /root/www; echo api >/root/www/index.html
        cat >/usr/local/bin/api <<'END'
#!/bin/sh -e
export CNI_ARGS='IgnoreUnknown=1;K8S_POD_NAME=api' CAP_ARGS='{"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]}'
ip netns add api
heddle status --wait
heddle cnitool del heddle /run/netns/api
heddle cnitool add heddle /run/netns/api
set -- $(ip -n api -4 route show default)
printf 'nameserver %s\nsearch heddle.internal\n' "$3" >/etc/netns/api/resolv.conf
nsenter --net=/run/netns/api busybox httpd -h /root/www
END
        chmod +x /usr/local/bin/api
        printf '[Unit]\nAfter=heddle.service\n[Service]\nType=forking\nExecStart=api\n[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/api.service
        systemctl enable --now api"#,
    exec: "ip netns exec api",
    remove: "systemctl disable --now api; heddle cnitool del heddle /run/netns/api",
};

pub fn cases() -> Vec<Case> {
    let needs = [
        Need::Variable(SYSTEM),
        Need::Variable(RELEASE),
        Need::Link("vxlan"),
    ];
    vec![
        Case::new("firewalls::ufw_with_docker", || {
            others_keep_what_they_had(&UFW)
        })
        .needs(needs),
        Case::new("firewalls::firewalld_with_quadlet", || {
            others_keep_what_they_had(&FIREWALLD)
        })
        .needs(needs),
        Case::new("firewalls::nftables_service", || {
            others_keep_what_they_had(&NFTABLES)
        })
        .needs(needs),
    ]
}

/// The machine with this host number, and its twin.
const HOST: u8 = 12;
const TWIN: u8 = 13;

fn others_keep_what_they_had(kind: &Kind) -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    fabric.switch(2)?;
    let neighbour = Node::new("neighbour")?;
    fabric.join(&neighbour, 1, 50)?;
    let machine = kind.machine(&fabric, &neighbour, HOST)?;
    let mut twin = kind.machine(&fabric, &neighbour, TWIN)?;
    let expect_same_answers = |machine: &Machine, twin: &Machine, stage: &str| {
        wait::until(TIMEOUT, stage, || {
            let (own, expected) = (
                answers(&neighbour, machine, HOST)?,
                answers(&neighbour, twin, TWIN)?,
            );
            ensure!(
                expected.contains(&"open port") && !expected.contains(&"closed port"),
                "the twin answers at {expected:?}"
            );
            ensure!(
                own == expected,
                "the host answers at {own:?}, its twin at {expected:?}"
            );
            eprintln!("{}, {stage}: both answer at {own:?}", kind.name);
            Ok(())
        })
    };
    expect_same_answers(&machine, &twin, "before the installation")?;
    let settings = machine.sh(kind.settings)?;

    let first = Host::new(
        Machine::with_system(SYSTEM, &fabric, &format!("{}-first", kind.name), 2, 11)?,
        DEB,
    )?;
    first.sh(&format!("{IMAGE}\n{DOCKER}"))?;
    let output = first.sh("heddle init")?;
    let join = output
        .lines()
        .find(|line| line.contains("heddle join "))
        .with_context(|| output.clone())?;
    first.sh(&format!(
        "docker run --detach --network heddle --name web --hostname web busybox {SERVE}"
    ))?;
    let mut host = Host::new(machine, DEB)?;
    assert_eq!(
        host.sh(kind.settings)?,
        settings,
        "the package has changed the firewall"
    );
    kind.join(&host, join)?;
    host.sh(&script(kind.start, HOST))?;
    let expect_containers = |host: &Host, twin: &Machine, stage: &str| -> Result {
        let fetch = "busybox wget -q -O - http://";
        let fetch_web = || expect_page(host, &format!("{} {fetch}web", kind.exec), "web");
        host.wait_for_open_pairs(fetch_web)
            .context(stage.to_owned())?;
        expect_page(&first, &format!("docker exec web {fetch}api"), "api")
            .context(stage.to_owned())?;
        expect_page(&first, &format!("{fetch}192.0.1.{HOST}:8080"), "api")
            .context(stage.to_owned())?;
        kind.expect_boundary(host, &first, &neighbour)
            .context(stage.to_owned())?;
        expect_same_answers(&host.machine, twin, stage)
    };
    expect_containers(&host, &twin, "after join")?;
    let findings = host.sh("heddle doctor")?;
    ensure!(
        !findings.contains("drops or") && !findings.contains("-> heddle init"),
        "{findings}"
    );
    let _outside = Server::start(fabric.space(), "192.0.1.1", [198, 51, 100, 1].into())?;
    host.sh("echo nameserver 192.0.1.1 >/etc/resolv.conf; heddle check")?;

    kind.reload_under_traffic(&host, &first)?;
    twin.sh(kind.reload)?;
    expect_containers(&host, &twin, "after a reload")?;

    for machine in [&mut host.machine, &mut twin] {
        machine.power_off()?;
        machine.boot()?;
    }
    expect_containers(&host, &twin, "after a reboot")?;

    host.sh(&format!("{}; heddle leave; {}", kind.remove, DEB.remove))?;
    assert_eq!(host.sh(kind.settings)?, settings);
    expect_same_answers(&host.machine, &twin, "after the removal")
}

impl Kind {
    /// A host with its servers and its firewall, to whose networks the neighbour has routes.
    fn machine(&self, fabric: &Fabric, neighbour: &Node, number: u8) -> Result<Machine> {
        let machine = Machine::with_system(
            SYSTEM,
            fabric,
            &format!("{}-{number}", self.name),
            1,
            number,
        )?;
        for part in [IMAGE, SITE, self.runtime, self.set_up] {
            machine.sh(&script(part, number))?;
        }
        let routes = "ip route add 172.31.$N.0/24 via 192.0.1.$N; ip route add 10.$N.0.0/24 via 192.0.1.$N; ip route add fd31:$N::/64 via fd00:1::$N";
        sh(neighbour.space(), &script(routes, number))?;
        Ok(machine)
    }

    /// An outsider with a route reaches no unpublished port, and a member in another LAN reaches
    /// the container, but no port that the firewall closes.
    fn expect_boundary(&self, host: &Host, member: &Host, outsider: &Node) -> Result {
        let addresses = format!(
            "{} busybox ip -o address show eth0 scope global | awk '{{print $4}}'",
            self.exec
        );
        for line in host.sh(&addresses)?.lines() {
            let container: IpNetwork = line.parse()?;
            let (ip, gateway) = (
                container.ip(),
                container.iter().nth(1).context("no gateway")?.to_string(),
            );
            let router = if ip.is_ipv4() { "192.0.1." } else { "fd00:1::" };
            sh(
                outsider.space(),
                &format!("ip route replace {ip} via {router}{HOST}"),
            )?;
            let direct =
                outsider.run(|| TcpStream::connect_timeout(&(ip, 80).into(), PROBE_TIMEOUT));
            ensure!(direct.is_err(), "the outsider reaches {ip}");
            wait::until(TIMEOUT, line, || member.sh(&connect(&ip.to_string(), 80)))?;
            let closed = connect(&gateway, 5432);
            host.sh(&closed)?;
            member.sh(&format!("! {closed} && ! docker exec web {closed}"))?;
            if self.name == FIREWALLD.name {
                host.sh(&format!("{} {closed}", self.exec))?;
            }
        }
        Ok(())
    }

    /// Reloads lose no connection within a network, and let nothing into another.
    fn reload_under_traffic(&self, host: &Host, peer: &Host) -> Result {
        let pods = [
            (host, "left", "one"),
            (host, "right", "two"),
            (peer, "left", "one"),
        ];
        let cnitool = |verb: &str, name: &str, network: &str| {
            format!(
                "CNI_ARGS='IgnoreUnknown=1;HEDDLE_NETWORKS={network}' heddle cnitool {verb} heddle /run/netns/{name}"
            )
        };
        for (host, name, network) in pods {
            host.sh(&format!(
                "ip netns add {name}; {}",
                cnitool("add", name, network)
            ))?;
        }
        let [left, right, far] = pods.map(|(host, name, _)| host.pod_named(name));
        let (left, right, far) = (left?, right?, far?);
        let mut forbidden = Forbidden::default();
        forbidden.add(&left.space, &right.space, &right.addresses)?;
        let _server = TcpEcho::start(&left.space, "[::]:80".parse()?)?;
        let connections = left
            .addresses
            .iter()
            .map(|address| open_echo(&far.space, (*address, 80).into()));
        let connections = connections.collect::<Result<Vec<_>>>()?;
        let echo = || Ok(connections.iter().try_for_each(echo_byte)?);
        let reload = || {
            for _ in 0..number_in_environment("HEDDLE_RELOADS", 5)? {
                host.sh(self.reload)?;
                wait::until(TIMEOUT, "the repair", || {
                    host.sh("nft list map bridge heddle_gate open")
                })?;
            }
            Ok(())
        };
        forbidden.during(|| repeat_during(echo, reload))?;
        pods.iter()
            .try_for_each(|(host, name, network)| host.sh(&cnitool("del", name, network)).map(drop))
    }

    /// One command is enough with ufw and firewalld. With nftables, the commands of the guide come
    /// first.
    fn join(&self, host: &Host, command: &str) -> Result {
        let of_guide = guide::commands("firewall", self.name)?.concat();
        if self.name == NFTABLES.name {
            host.sh(&of_guide)?;
        }
        let output = host.sh(command)?;
        ensure!(
            output.contains("connected to") && !output.contains("warning"),
            "{output}"
        );
        if self.name != NFTABLES.name {
            ensure!(
                output.contains(&format!("opened in {}", self.name)),
                "{output}"
            );
            let repeated = host.sh(command)?;
            ensure!(!repeated.contains("opened"), "{repeated}");
            let listing = host.sh(&of_guide)?;
            ensure!(
                listing.contains("8472") && listing.contains("10.32.0.0/12"),
                "{listing}"
            );
        }
        Ok(())
    }
}

fn connect(address: &str, port: u16) -> String {
    format!("busybox nc -w 1 {address} {port} </dev/null")
}

fn script(text: &str, number: u8) -> String {
    format!("N={number} SERVE=\"{SERVE}\"\n{text}")
}

/// The servers of a host that the neighbour and the guest can connect to.
fn answers(neighbour: &Node, machine: &Machine, number: u8) -> Result<Vec<&'static str>> {
    let targets = [
        ("open port", format!("192.0.1.{number}"), 2222),
        ("open port by IPv6", format!("fd00:1::{number}"), 2222),
        ("closed port", format!("192.0.1.{number}"), 5432),
        ("closed port by IPv6", format!("fd00:1::{number}"), 5432),
        ("second network", format!("172.31.{number}.2"), 80),
        ("second network by IPv6", format!("fd31:{number}::2"), 80),
        (
            "published port of another driver",
            format!("192.0.1.{number}"),
            9090,
        ),
        (
            "container of another driver",
            format!("10.{number}.0.2"),
            80,
        ),
    ];
    let mut probes = Vec::new();
    for (name, address, port) in targets {
        let address = SocketAddr::new(address.parse::<IpAddr>()?, port);
        probes.push((
            name,
            neighbour.spawn(move || TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok()),
        ));
    }
    let of_guest = [("bridge", "172.31.$N.2"), ("bridge by IPv6", "fd31:$N::2")]
        .into_iter()
        .filter(|(_, server)| {
            let command = format!("nsenter --net=/run/netns/guest {}", connect(server, 80));
            machine.sh(&script(&command, number)).is_ok()
        });
    Ok(probes
        .into_iter()
        .filter_map(|(name, probe)| probe.join().is_ok_and(|is_open| is_open).then_some(name))
        .chain(of_guest.map(|(name, _)| name))
        .collect())
}
