//! The lab's probes succeed where packets pass, and fail where they do not.
use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context;
use lab::failure::{Failure, ensure_fails};
use lab::probe::{Capture, LossMeter, TcpEcho, UdpEcho, exchange, ping, ping_within};
use lab::{Case, Need, Pod, Result, cases, wait};

pub fn cases() -> Vec<Case> {
    cases![
        [Need::Program("ip")];
        tcp_and_icmp_probes_report_reachability,
        loss_meter_counts_an_interruption,
        capture_decodes_vxlan: [Need::Link("vxlan")],
    ]
}

/// Two pods connected by a veth pair: 10.9.0.1 and fd09::1, 10.9.0.2 and fd09::2.
fn connected_pods() -> Result<(Pod, Pod)> {
    let node = lab::Node::new("probes")?;
    let (one, two) = (node.pod("one")?, node.pod("two")?);
    let veth = "link add v1 netns one type veth peer name v2 netns two";
    node.command("ip").args(veth.split(' ')).ok()?;
    for (pod, number) in [(&one, 1), (&two, 2)] {
        let script = format!(
            "ip address add 10.9.0.{number}/24 dev v{number}
            ip address add fd09::{number}/64 dev v{number} nodad
            ip link set v{number} up"
        );
        pod.command("sh").args(["-ec", &script]).ok()?;
    }
    // The kernel can take a second to activate a link that is up (net/core/link_watch.c).
    wait::until(wait::TIMEOUT, "connected pods", || {
        ping(one.space(), "10.9.0.2".parse()?)
    })?;
    Ok((one, two))
}

fn tcp_and_icmp_probes_report_reachability() -> Result {
    let (one, two) = connected_pods()?;
    for (to, from) in [("10.9.0.2", "10.9.0.1"), ("fd09::2", "fd09::1")] {
        let (to, from): (IpAddr, IpAddr) = (to.parse()?, from.parse()?);
        ping(one.space(), to)?;
        let server = TcpEcho::start(two.space(), (to, 0).into())?;
        let exchanged = exchange(one.space(), server.address(), &vec![7; 300_000])?;
        assert_eq!(
            (exchanged.seen, exchanged.seen.ip()),
            (exchanged.local, from)
        );
        let address = server.address();
        drop(server);
        ensure_fails(exchange(one.space(), address, b"x"), Failure::Refused)
            .context("a stopped server answered")?;
    }
    ensure_fails(
        ping_within(one.space(), "10.9.0.3".parse()?, Duration::from_millis(300)),
        Failure::TimedOut,
    )
    .context("an unused address answered")?;
    ensure_fails(
        ping(one.space(), "192.0.2.1".parse()?),
        Failure::Unreachable,
    )
    .context("an address without a route answered")?;
    Ok(())
}

fn loss_meter_counts_an_interruption() -> Result {
    let (one, two) = connected_pods()?;
    let server = UdpEcho::start(two.space(), "10.9.0.2:0".parse()?)?;
    let measure = |interrupted: bool| {
        let mut meter = LossMeter::start(one.space(), server.address())?;
        meter.wait_for_datagrams(200)?;
        if interrupted {
            one.command("ip").args(["link", "set", "v1", "down"]).ok()?;
            meter.wait_for_datagrams(100)?;
            sleep(Duration::from_millis(100));
            one.command("ip").args(["link", "set", "v1", "up"]).ok()?;
            meter.wait_for_echo()?;
            meter.wait_for_datagrams(200)?;
        }
        meter.stop()
    };
    let uninterrupted = measure(false)?;
    assert!(
        uninterrupted.lost.is_empty() && uninterrupted.sent >= 200,
        "{uninterrupted:?}"
    );
    let interrupted = measure(true)?;
    assert!(
        interrupted.lost.len() >= 80 && interrupted.lost.len() < interrupted.sent - 300,
        "{interrupted:?}"
    );
    assert!(
        interrupted.longest_gap >= Duration::from_millis(80),
        "{interrupted:?}"
    );
    Ok(())
}

fn capture_decodes_vxlan() -> Result {
    let (one, two) = connected_pods()?;
    for (pod, number, other) in [(&one, 1, 2), (&two, 2, 1)] {
        let script = format!(
            "ip link add x up type vxlan id 77 dstport 4789 local 10.9.0.{number} remote 10.9.0.{other}
            ip address add 10.77.0.{number}/24 dev x"
        );
        pod.command("sh").args(["-ec", &script]).ok()?;
    }
    let outer = Capture::start(two.space(), Some("v2"))?;
    ping(one.space(), "10.77.0.2".parse()?)?;
    let packets = outer.stop()?;
    let (from, to): (IpAddr, IpAddr) = ("10.77.0.1".parse()?, "10.77.0.2".parse()?);
    let carried = packets.iter().filter_map(|packet| packet.vxlan.as_ref());
    let requests = carried.filter(|vxlan| vxlan.vni == 77 && vxlan.inner.is_between(from, to));
    assert!(
        requests.clone().any(|vxlan| vxlan.inner.protocol == "icmp"),
        "{packets:?}"
    );
    assert!(
        !packets.iter().any(|packet| packet.is_between(from, to)),
        "a packet was not encapsulated"
    );
    Ok(())
}
