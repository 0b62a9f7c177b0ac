//! What an answer opens, and for how long.
use std::net::{IpAddr, UdpSocket};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::probe::dns::query;
use lab::probe::{TcpEcho, uninterrupted};
use lab::wait::TIMEOUT;
use lab::{Result, wait};
use serde_json::json;

use super::site::{PORT, RESOLVERS, Site, dnsmasq, echo, expect, host, rule};
use crate::network_policy::attempt::Outcome::{Connected, Refused, TimedOut};

pub fn answers_open_their_addresses_for_the_pod_that_asked() -> Result {
    let site = Site::new(1, "")?;
    let (client, twin) = (&site.client, site.testbed.add(0, "twin", "app=client")?);
    site.allow(&["*.git.test", "Exact.Test."])?;
    for (resolver, question, count) in [
        (0, "198-18-255-1.GiT.test", 1),
        (1, "198-18-255-2.git.test", 1),
        (0, "2001-db8--3.v6.git.test AAAA", 1),
        (1, "+tcp www.git.test AAAA", 1),
        (0, "exact.test.default.svc.cluster.local", 1),
        (0, "+tcp many.git.test AAAA", 100),
        (0, "+bufsize=4096 +ignore many.git.test", 100),
    ] {
        let addresses = site.dig(RESOLVERS[resolver], question)?;
        assert_eq!(addresses.len(), count, "{question}");
        expect(client, &addresses, Connected)
            .and_then(|()| expect(&twin, &addresses[..1], Refused))
            .context(question)?;
    }
    // This socket is busy enough for the fast path.
    let dns = site.dns()?;
    for number in 0..300 {
        expect(client, &dns.resolve(&host(number))?, Connected)?;
    }

    sh(site.node().node.space(), "ip address add 198.19.9.9 dev lo")?;
    let inside = site
        .testbed
        .members
        .iter()
        .map(|member| member.node.space())
        .chain([site.resolver.pod.space()]);
    let _servers = inside
        .map(|space| TcpEcho::start(space, ([0; 4], PORT).into()))
        .collect::<Result<Vec<_>>>()?;
    let internal = [
        site.testbed.node_addresses(0)[0],
        site.testbed.node_addresses(1)[0],
        site.resolver.addresses[0],
        [169, 254, 7, 7].into(),
        [198, 19, 9, 9].into(),
    ];
    let internal =
        internal.map(|address| format!("{}.git.test", address.to_string().replace('.', "-")));
    for name in internal.iter().map(String::as_str).chain([
        "git.test",
        "edge.cdn.test",
        "198-18-254-1.other.test",
    ]) {
        expect(client, &dns.resolve(name)?, Refused).context(name.to_owned())?;
    }

    let learned = dns.resolve(&host(1))?;
    site.node().delete_pod(&client.pod)?;
    let requested = client
        .addresses
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(",");
    assert_eq!(
        site.node().attach(
            &client.pod,
            &format!("IgnoreUnknown=1;K8S_POD_UID=uid-client;IP={requested}")
        )?,
        client.addresses
    );
    expect(client, &learned, Refused).context("a new sandbox with the same address")
}

pub fn only_answers_from_trusted_resolvers_allow_addresses() -> Result {
    const CACHE: &str = "169.254.20.10";
    let site = Site::new(0, "")?;
    let (client, node) = (&site.client, site.node().node.space());
    site.allow(&["*.git.test"])?;
    site.open(&host(1))?;
    let other = site.resolver.addresses[0].to_string();
    expect(client, &site.dig(&other, &host(2))?, Refused)?;
    let remark = format!("the resolver {other}, which is not in trusted_resolvers");
    wait::until(TIMEOUT, "the refusal", || {
        site.expect_output("flows --refused", &remark)
    })?;
    assert_eq!(
        site.expect_output(
            &format!("policy trace default/client {} --port {PORT}", host(2)),
            &remark
        )?,
        1
    );

    // Another host of the network sends a genuine answer with the resolver's address.
    let (outside, resolver) = (site.testbed.fabric.space(), RESOLVERS[0].parse::<IpAddr>()?);
    let (socket, mut answer) = (
        client.pod.space().run(|| UdpSocket::bind("0.0.0.0:5353"))?,
        [0; 512],
    );
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send_to(&query(&host(3))?, (site.resolver.addresses[0], 53))?;
    let length = uninterrupted(|| socket.recv(&mut answer))?;
    sh(
        outside,
        &format!(
            "ip address add {resolver} dev lo; ip route add {} via {}",
            client.addresses[0],
            site.testbed.node_addresses(0)[0]
        ),
    )?;
    outside.run(|| {
        UdpSocket::bind((resolver, 53))?.send_to(&answer[..length], (client.addresses[0], 5353))
    })?;
    assert_eq!(
        uninterrupted(|| socket.recv_from(&mut answer))?,
        (length, (resolver, 53).into())
    );
    expect(client, &[[198, 18, 0, 3].into()], Refused)?;

    sh(node, &format!("ip link add nodelocaldns type bridge; ip address add {CACHE} dev nodelocaldns
        nft 'table ip cache {{ chain i {{ type filter hook prerouting priority raw; ip daddr {CACHE} notrack; }}
            chain o {{ type filter hook output priority raw; ip saddr {CACHE} notrack; }}; }}'"))?;
    let cache = dnsmasq(node)?;
    // Even the first answer of the new cache counts.
    for question in [host(4), format!("+tcp {}", host(5))] {
        expect(client, &site.dig(CACHE, &question)?, Connected)?;
    }

    drop(cache);
    let cache = wait::until(TIMEOUT, "the free port", || {
        Ok(node.run(|| UdpSocket::bind((CACHE, 53)))?)
    })?;
    // The header announces a second record, which is cut.
    let mut cut = [&answer[..length], &[0xc0]].concat();
    cut[7] += 1;
    for (bytes, outcome) in [
        (&answer[..length - 1], Refused),
        (&[0xc0; 60_000], Refused),
        (&cut, Connected),
    ] {
        let mut received = vec![0; bytes.len() + 1];
        cache.send_to(bytes, (client.addresses[0], 5353))?;
        let length = uninterrupted(|| socket.recv(&mut received))?;
        ensure!(
            received[..length] == *bytes,
            "a message of {} bytes has changed",
            bytes.len()
        );
        expect(client, &[[198, 18, 0, 3].into()], outcome)?;
    }
    Ok(())
}

pub fn changed_dns_service_is_trusted_before_its_first_answer() -> Result {
    let site = Site::new(1, "")?;
    site.allow(&["*.git.test"])?;
    let address = site.resolver.addresses[0].to_string();
    let metadata =
        json!({"namespace": "kube-system", "name": "coredns", "labels": {"k8s-app": "kube-dns"}});
    let service = json!({"metadata": metadata, "spec": {"clusterIPs": [address]}});
    site.testbed.objects.set("services", service);
    let stored = format!("grep -F {address} /var/lib/heddle/resolvers.json");
    wait::until(TIMEOUT, "the new Service", || {
        sh(site.node().node.space(), &stored)
    })?;
    expect(&site.client, &site.dig(&address, &host(1))?, Connected)
}

pub fn connections_outlive_the_ttl_but_not_the_name() -> Result {
    let mut site = Site::new(
        1,
        &format!("domain_min_seconds = 5\ntrusted_resolvers = {RESOLVERS:?}"),
    )?;
    site.allow(&["*.git.test", "exact.test"])?;
    let (kept, removed) = (site.open("www.git.test")?, site.open("exact.test")?);
    let addresses = [kept.peer_addr()?.ip(), removed.peer_addr()?.ip()];
    wait::until(TIMEOUT, "the end of the TTL", || {
        expect(&site.client, &addresses, Refused)
    })?;
    site.expect_output(
        "policy trace default/client exact.test --port 443",
        "the DNS answer has expired",
    )?;
    site.testbed.members[0].stop(true)?;
    site.testbed.members[0].start()?;
    site.testbed.wait_until_applied()?;
    expect(&site.client, &addresses, Refused)?;
    for _ in 0..500 {
        assert_eq!([&kept, &removed].map(echo), [Connected; 2]);
    }
    site.allow(&["new.test", "www.git.test"])?;
    assert_eq!([&kept, &removed].map(echo), [Connected, Refused]);
    site.set_rules(&[])?;
    assert_eq!(echo(&kept), Refused);
    let rules = sh(site.node().node.space(), "nft list ruleset")?;
    ensure!(
        !rules.contains("heddle_domains") && !rules.contains("git.test"),
        "{rules}"
    );
    Ok(())
}

/// Two names and a network have the same address, and the last rule denies all others.
pub fn address_stays_open_while_any_rule_allows_it() -> Result {
    let site = Site::new(1, "domain_min_seconds = 600")?;
    let network = |action, cidr: &str| {
        let mut rule = rule(action, &[]);
        rule["to"] = json!([{"networks": [cidr]}]);
        rule
    };
    let rules = [
        network("Accept", "198.19.0.0/24"),
        rule("Accept", &["*.git.test"]),
        rule("Accept", &["_a_b.cdn.test"]),
        network("Deny", "0.0.0.0/0"),
    ];
    site.set_rules(&rules)?;
    site.wait_for_resolver(RESOLVERS[0])?;
    let open = site.open("www.git.test")?;
    let address = site.dig(RESOLVERS[0], "_a_b.cdn.test")?;
    for first in [1, 2] {
        site.set_rules(&rules[first..])?;
        assert_eq!(echo(&open), Connected, "from rule {first}");
        expect(&site.client, &address, Connected).context(first)?;
    }
    site.set_rules(&rules[3..])?;
    expect(&site.client, &address, TimedOut)
}

pub fn ten_thousand_addresses_displace_no_open_connection() -> Result {
    let site = Site::new(1, "")?;
    site.allow(&["*.git.test"])?;
    let (first, dns) = (site.open("www.git.test")?, site.dns()?);
    for number in 0..10_000 {
        expect(&site.client, &dns.resolve(&host(number))?, Connected)?;
    }
    assert_eq!(echo(&first), Connected);
    wait::until(TIMEOUT, "a bounded set", || {
        let grants = sh(
            site.node().node.space(),
            "nft list set inet heddle_policy resolved4",
        )?
        .matches("git.test")
        .count();
        ensure!((1_000..2_200).contains(&grants), "{grants}");
        Ok(())
    })
}
