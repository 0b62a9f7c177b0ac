//! `make demo`: three virtual nodes form a cluster by `heddle init` and `heddle join`, pods are
//! added through CNI, find each other by name and exchange packets, a daemon is killed and
//! restarted, and everything is removed. No program besides Heddle's own is executed.

#![allow(clippy::print_stdout, reason = "the output is the purpose")]

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use ipnetwork::IpNetwork;
use lab::overlay::{Cluster, Member, Placed};
use lab::probe::{Capture, LossMeter, TcpEcho, UdpEcho, exchange, ping, uninterrupted};
use lab::report::{Picture, Table, time};
use lab::{Fabric, Need, Result, Trust, snapshot, tutorial, wait};
use netlink::RouteFilter;
use netlink::nft::{self, Family};
use nix::mount::{MsFlags, mount};
use serde_json::Value;

/// The size of a TCP exchange in each direction, in bytes.
const TCP_BYTES: usize = 256 << 10;
/// How long the killed daemon stays down.
const DOWNTIME: Duration = Duration::from_millis(500);
/// The nftables tables of the daemon and of the plugins.
const TABLES: [nft::Table; 2] = [table("heddle"), table("heddle_cni")];

fn main() -> ExitCode {
    lab::launch_if_requested();
    match demo() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("demo: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn demo() -> Result {
    let needs = [
        Need::Root,
        Need::HeddleCni,
        Need::Heddle,
        Need::Link("vxlan"),
    ];
    let missing: Vec<String> = needs.into_iter().filter_map(Need::missing).collect();
    ensure!(missing.is_empty(), "{}", missing.join("; "));
    let start = Instant::now();
    let mut cluster = Cluster::on(Fabric::lan()?, |_, _| String::new())?;
    let before = state(&cluster)?;
    create_cluster(&mut cluster)?;
    cluster.ready()?;
    let ready = start.elapsed();
    let added = Instant::now();
    let pods = add_pods(&cluster)?;
    let add = added.elapsed() / 6;

    println!("{}", diagram(&cluster, &pods)?);
    println!(
        "Three nodes were ready after {}. Adding a container took {}.\n",
        time(ready),
        time(add)
    );
    println!("{}", names(&cluster, &pods)?);
    println!("All containers reach each other over IPv4 and IPv6, without NAT. Median times:");
    println!("{}", connectivity(&cluster, &pods)?);
    println!(
        "A packet from n1 to n3, captured behind the router:\n  {}\n",
        capture_vxlan(&cluster, &pods)?.replace(" [", "\n  [")
    );
    println!("{}", restart_under_traffic(&mut cluster, &pods)?);

    remove(&mut cluster, &pods)?;
    let mut remaining = state(&cluster)?;
    remaining.retain(|line| !before.contains(line));
    ensure!(remaining.is_empty(), "not removed: {remaining:#?}");
    println!(
        "Removed all devices, routes, rules, leases and CNI configs. Total: {}.",
        time(start.elapsed())
    );
    Ok(())
}

/// One command on each node. The lab has installed the plugins, and starts the daemons in place of
/// systemd.
fn create_cluster(cluster: &mut Cluster) -> Result {
    let mut command = "init".to_owned();
    for (index, member) in cluster.members.iter_mut().enumerate() {
        member.node.run(|| fs::remove_dir_all("/etc/heddle"))?;
        member.node.run(hide_firmware)?;
        member.node.space().set_trust(Trust::AsConfigured);
        let name = member.node.name().to_owned();
        let words = format!("{command} --no-install --node-name {name}");
        // A Docker or ufw in this machine's PATH is not part of the virtual node.
        let run = |member: &Member| member.heddle(&words).env("PATH", "").ok();
        run(member)?;
        member.start()?;
        member.wait_ready(index)?;
        // With a running daemon, the command prints what it does under systemd.
        let output = run(member)?;
        if index == 0 {
            let token = tutorial::token(&output).context("`heddle init` has printed no token")?;
            command = format!("join {token}");
            // The rest is about the token, which the demo passes on by itself.
            let result = output.split("\n\nnote: the token").next();
            println!("{name}# heddle init\n{}\n…\n", result.unwrap_or_default());
        } else {
            println!("{name}# heddle join TOKEN\n{}\n", output.trim_end());
        }
    }
    Ok(())
}

/// A virtual node is not a cloud server, even if this machine's firmware says so.
fn hide_firmware() -> nix::Result<()> {
    const FIRMWARE: &str = "/sys/class/dmi";
    if !Path::new(FIRMWARE).exists() {
        return Ok(());
    }
    let no_options = None::<&str>;
    mount(
        Some("lab"),
        FIRMWARE,
        Some("tmpfs"),
        MsFlags::empty(),
        no_options,
    )
}

/// Two pods on each node. All that are called `web` have the same name in DNS.
fn add_pods(cluster: &Cluster) -> Result<Vec<Vec<Placed>>> {
    let add = |member: &Member| {
        let client = format!("client-{}", member.node.name());
        [("web", "web"), ("client", &client)].map(|(pod, name)| {
            member.add_pod_with_args(pod, &format!("IgnoreUnknown=1;K8S_POD_NAME={name}"))
        })
    };
    let pods = cluster.members.iter().map(add);
    pods.map(|pair| pair.into_iter().collect()).collect()
}

/// Resolves names in a pod of the first node.
fn names(cluster: &Cluster, pods: &[Vec<Placed>]) -> Result<Table> {
    let cidr: IpNetwork =
        serde_json::from_value(cluster.members[0].status()?["pod_cidrs"][0].clone())?;
    let gateway = cidr.iter().nth(1).context("no gateway")?;
    let mut table = Table::new(&["DNS lookup from a container on n1", "addresses"]);
    for (name, count) in [("client-n3.heddle.internal", 1), ("web.heddle.internal", 3)] {
        let addresses = wait::until(wait::TIMEOUT, name, || {
            let addresses = pods[0][1].pod.run(|| resolve(name, gateway))?;
            ensure!(addresses.len() == count, "{addresses:?}");
            Ok(addresses)
        })?;
        table.row([name, &addresses.join(" ")]);
    }
    Ok(table)
}

/// The IPv4 addresses of a name.
fn resolve(name: &str, server: IpAddr) -> Result<Vec<String>> {
    let mut query = Message::query();
    query.add_query(Query::query(
        Name::from_ascii(format!("{name}."))?,
        RecordType::A,
    ));
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    socket.send_to(&query.to_vec()?, (server, 53))?;
    let mut buffer = [0; 512];
    let length = uninterrupted(|| socket.recv(&mut buffer))?;
    let answers = Message::from_vec(&buffer[..length])?.answers;
    Ok(answers
        .iter()
        .map(|record| record.data.to_string())
        .collect())
}

fn remove(cluster: &mut Cluster, pods: &[Vec<Placed>]) -> Result {
    for (member, pods) in cluster.members.iter().zip(pods) {
        for placed in pods {
            member.delete_pod(&placed.pod)?;
            placed.pod.unmount(false)?;
        }
    }
    for member in &mut cluster.members {
        member.stop(false)?;
        member.heddle("cleanup").ok()?;
    }
    Ok(())
}

/// What the daemon and the plugins create on the nodes, one line for each object. The bridge stays
/// for the next pod, and so do empty directories and the last reserved address.
fn state(cluster: &Cluster) -> Result<Vec<String>> {
    const KEPT: [&str; 6] = [
        "cbr0",
        "last_reserved_ip",
        "/lock",
        "/results/ ",
        "networks/heddle",
        ".heddle",
    ];
    let mut lines = Vec::new();
    for member in &cluster.members {
        let space = member.node.space();
        let mut netlink = space.netlink()?;
        let links = netlink.links()?;
        lines.extend(links.into_iter().map(|link| format!("link {}", link.name)));
        let routes = netlink.routes(RouteFilter::default())?;
        lines.extend(routes.iter().map(|route| format!("{route:?}")));
        lines.extend(netlink.rules()?.iter().map(|rule| format!("{rule:?}")));
        let mut nft = space.run(nft::Handle::new)?;
        for table in TABLES {
            let rules = nft.rules(table)?;
            lines.extend(rules.iter().map(|rule| format!("{} {rule:?}", table.name)));
        }
        lines.extend(snapshot::files(
            space,
            &["/run", "/etc/cni", "/var/lib/cni"],
        )?);
    }
    lines.retain(|line| !KEPT.iter().any(|kept| line.contains(kept)));
    Ok(lines)
}

const fn table(name: &'static str) -> nft::Table {
    nft::Table {
        family: Family::Inet,
        name,
    }
}

fn diagram(cluster: &Cluster, pods: &[Vec<Placed>]) -> Result<Picture> {
    const WIDTH: usize = 26;
    /// The column of a box at which the link to its LAN begins.
    const UPLINK: usize = 11;
    let mut picture = Picture::new(3 * (WIDTH + 1), 10);
    for (index, (member, pods)) in cluster.members.iter().zip(pods).enumerate() {
        let left = index * (WIDTH + 1);
        let status = member.status()?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        picture.boxed(left, 0, WIDTH, 5, member.node.name());
        let subnet = text(&status["pod_cidrs"][0]);
        picture.text(left + 2, 1, &format!("subnet {subnet}"));
        for (row, placed) in pods.iter().enumerate() {
            let line = format!("{:<7}{}", placed.pod.name(), placed.addresses[0]);
            picture.text(left + 2, 2 + row, &line);
        }
        picture.down(left + UPLINK, 4, 6);
        picture.text(left + UPLINK + 2, 5, &text(&status["endpoints"][0]));
    }
    let (wide, third) = (2 * WIDTH + 1, 2 * (WIDTH + 1));
    picture.boxed(0, 6, wide, 3, "LAN 1");
    picture.boxed(third, 6, WIDTH, 3, "LAN 2");
    picture.centred(WIDTH, 7, "direct between n1 and n2");
    picture.centred(third + WIDTH / 2, 7, "VXLAN to and from n3");
    for index in 0..3 {
        picture.text(UPLINK + index * (WIDTH + 1), 6, "┴");
    }
    let (left, router) = (wide - 11, "└────── router ──────┘");
    picture.text(left, 8, "┬").text(left, 9, router);
    picture.text(left + router.chars().count() - 1, 8, "┬");
    Ok(picture)
}

/// The times of all exchanges on one kind of path.
#[derive(Default)]
struct Times {
    echoes: Vec<Duration>,
    connects: Vec<Duration>,
    totals: Vec<Duration>,
}

/// Exchanges packets between all pods, by IPv4 and IPv6: one row for each kind of path.
fn connectivity(cluster: &Cluster, pods: &[Vec<Placed>]) -> Result<Table> {
    let bytes = vec![7; TCP_BYTES];
    let mut paths = BTreeMap::<String, Times>::new();
    for (from, senders) in cluster.members.iter().zip(pods) {
        for (to, receivers) in cluster.members.iter().zip(pods) {
            let times = paths.entry(path(from, to)?).or_default();
            for (sender, receiver) in pairs(senders, receivers) {
                for address in &receiver.addresses {
                    times.echoes.push(ping(sender.pod.space(), *address)?.time);
                    let server = TcpEcho::start(receiver.pod.space(), (*address, 0).into())?;
                    let tcp = exchange(sender.pod.space(), server.address(), &bytes)?;
                    ensure!(tcp.seen == tcp.local, "{} was translated", tcp.local);
                    times.connects.push(tcp.connected);
                    times.totals.push(tcp.total);
                }
            }
        }
    }
    let mut table = Table::new(&[
        "path",
        "container pairs",
        "ping",
        "TCP connect",
        "256 KiB round trip",
    ]);
    for (path, mut times) in paths {
        table.row([
            &path,
            &times.echoes.len().to_string(),
            &time(median(&mut times.echoes)),
            &time(median(&mut times.connects)),
            &time(median(&mut times.totals)),
        ]);
    }
    Ok(table)
}

/// Each sender with each receiver other than itself.
fn pairs<'a>(
    senders: &'a [Placed],
    receivers: &'a [Placed],
) -> impl Iterator<Item = (&'a Placed, &'a Placed)> {
    let all = senders
        .iter()
        .flat_map(|sender| receivers.iter().map(move |receiver| (sender, receiver)));
    all.filter(|(sender, receiver)| sender.addresses != receiver.addresses)
}

fn path(from: &Member, to: &Member) -> Result<String> {
    if from.node.name() == to.node.name() {
        return Ok("bridge".into());
    }
    let status = from.status()?;
    let path = status["peers"][to.node.name()]["path"].as_str();
    Ok(path.context("the status contains no path")?.to_owned())
}

fn median(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// Captures a packet between two pods on the switch behind the router.
fn capture_vxlan(cluster: &Cluster, pods: &[Vec<Placed>]) -> Result<String> {
    let (from, to) = (&pods[0][0], &pods[2][0]);
    let capture = Capture::start(cluster.fabric.space(), Some("sw2"))?;
    ping(from.pod.space(), to.addresses[0])?;
    let packets = capture.stop()?;
    let vxlan = packets.iter().find(|packet| {
        let inner = packet.vxlan.as_ref().map(|vxlan| &vxlan.inner);
        inner.is_some_and(|inner| inner.is_between(from.addresses[0], to.addresses[0]))
    });
    Ok(vxlan
        .context("no VXLAN packet with the addresses of the pods was captured")?
        .to_string())
}

/// Kills the daemon of the third node while pods exchange packets, and starts it again.
fn restart_under_traffic(cluster: &mut Cluster, pods: &[Vec<Placed>]) -> Result<String> {
    let (from, to) = (&pods[0][0], &pods[2][0]);
    let echo = UdpEcho::start(to.pod.space(), (to.addresses[0], 0).into())?;
    let meter = LossMeter::start(from.pod.space(), echo.address())?;
    let third = &mut cluster.members[2];
    third.stop(true)?;
    std::thread::sleep(DOWNTIME);
    third.start()?;
    let status = third.wait_ready(2)?;
    let loss = meter.stop()?;
    ensure!(
        loss.lost.is_empty(),
        "{} of {} packets were lost",
        loss.lost.len(),
        loss.sent
    );
    Ok(format!(
        "The daemon on n3 was killed and restarted under traffic:\n  \
         0 of {} packets lost (1,000 per second), {} changes to kernel state\n",
        loss.sent, status["writes"]
    ))
}
