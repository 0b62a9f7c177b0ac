//! Names, the commands that show networks, and invalid input.

use std::net::IpAddr;

use anyhow::ensure;
use lab::failure::ensure_fails_with;
use lab::inspect::{ruleset, sh};
use lab::overlay::Member;
use lab::probe::dns::Client;
use lab::{Result, wait};
use serde_json::Value;

use super::boundaries::expect_datagram;
use super::cluster;
use super::containers::Containers;
use crate::dns::testbed::{OUTSIDE, Testbed, wait_for_answer};
use crate::services::diagnosis::expect_output;

pub fn names_belong_to_networks() -> Result {
    let cluster = cluster("")?;
    let (n1, n3) = (&cluster.members[0], &cluster.members[2]);
    let mut all = Containers::of_two_projects(n1, n3)?;
    all.connect(n3, "blog-db", "backup")?;
    let (shop, blog) = (
        all["shop-db"].ipv4(),
        all["blog-db"].interfaces["blog"].1[0].ip(),
    );
    for name in [
        "db",
        "db.shop",
        "db.heddle.internal",
        "DB.Shop.heddle.internal",
    ] {
        all["shop-web"].wait_for_answer(name, &[shop])?;
    }
    all["blog-web"].wait_for_answer("db", &[blog])?;
    all["blog-db"].wait_for_answer("web", &[all["blog-web"].ipv4()])?;
    for (client, name) in [
        ("shop-web", "db.blog"),
        ("shop-web", "far"),
        ("blog-web", "db.backup"),
        ("heddle-near", "db"),
        ("heddle-near", "db.shop"),
    ] {
        all[client].expect_failure(&format!("{name}.heddle.internal"), "NXDomain")?;
    }
    let gateway = all["shop-web"].gateways()[0];
    let dig = |client: &str, query: String| {
        sh(
            all[client].space(),
            &format!("dig +short @{gateway} {query}"),
        )
    };
    assert_eq!(
        dig("shop-web", format!("-x {shop} -x {blog}"))?.trim(),
        "db.shop.heddle.internal."
    );
    assert_eq!(
        dig("heddle-near", "db.shop.-name.heddle.internal".into())?,
        ""
    );
    let host = Client::new(n1.node.space(), gateway)?;
    for (name, address) in [
        ("db.shop", shop),
        ("db.blog", blog),
        ("far", all["heddle-far"].ipv4()),
        ("far.heddle", all["heddle-far"].ipv4()),
    ] {
        wait_for_answer(&host, &format!("{name}.heddle.internal."), address)?;
    }

    n3.heddle(&format!("names add sql {shop}")).ok()?;
    n3.heddle("names remove db.shop").ok()?;
    all["shop-web"].wait_for_answer("sql", &[shop])?;
    all["shop-web"].expect_failure("db.heddle.internal", "NXDomain")?;
    all["heddle-near"].expect_failure("sql.heddle.internal", "NXDomain")?;
    all["blog-web"].wait_for_answer("db", &[blog])?;
    n3.heddle("names remove sql").ok()?;
    all["shop-web"].expect_failure("sql.heddle.internal", "NXDomain")?;
    expect_output(
        n3,
        &format!("names add -- -.blog.-attached {shop}"),
        false,
        &["not a valid name"],
    )?;
    all.expect_matrix()
}

pub fn refusals_are_explained() -> Result {
    let cluster = cluster("")?;
    flooded_frame_is_no_refusal(&cluster.members[1])?;
    let (n1, n3) = (&cluster.members[0], &cluster.members[2]);
    let mut all = Containers::of_two_projects(n1, n3)?;
    all.connect(n1, "vault", "back:internal")?;
    all.connect(n1, "app", "back:internal")?;
    all.connect(n1, "app", "shop")?;
    all.expect_matrix()?;
    expect_datagram(
        all["vault"].space(),
        "192.0.1.1",
        cluster.fabric.space(),
        false,
    )?;

    let listed = n3.heddle("networks").ok()?;
    let rows: Vec<String> = listed
        .lines()
        .map(|line| {
            Vec::from_iter(
                line.split_whitespace()
                    .take_while(|word| !word.starts_with("10.")),
            )
            .join(" ")
        })
        .collect();
    assert_eq!(
        rows.join("; "),
        "NETWORK CONTAINER NODE ADDRESSES; back (internal) app n1; back (internal) vault n1; blog web n1; blog db n3; heddle near n1; heddle far n3; \
         shop app n1; shop web n1; shop db n3"
    );
    for (ends, arrives, text) in [
        (format!("app {}", all["shop-db"].ipv4()), true, "arrives"),
        ("app vault".into(), true, "arrives"),
        ("node vault".into(), true, "arrives"),
        ("near vault".into(), false, "no common network"),
        (
            format!("app {}", all["blog-db"].ipv4()),
            false,
            "no common network",
        ),
        ("vault 192.0.1.1".into(), false, "internal network"),
    ] {
        expect_output(n1, &format!("trace {ends}"), arrives, &[text])?;
    }
    let flows = expect_output(
        n1,
        "flows --refused",
        true,
        &["no common network", "internal network", "vault", " db"],
    )?;
    ensure!(
        !flows.contains("guard no") && !flows.contains("-name"),
        "{flows}"
    );

    let findings = |checks: &str| -> Result<String> {
        let mut all: Vec<Value> =
            serde_json::from_str(&n1.heddle("doctor --json").output()?.stdout)?;
        all.retain(|finding| {
            finding["verdict"] != "good" && checks.split('|').any(|check| finding["check"] == check)
        });
        // A new VXLAN device drops the kernel's MLD reports, and a peer's first probe can arrive
        // before its route and its entry in the guards.
        for subject in [
            "vxlan.heddle",
            "reverse path filter",
            "guard vxlan_source",
            "guard uplink_source",
        ] {
            all.retain(|finding| {
                !finding["text"]
                    .to_string()
                    .starts_with(&format!("\"{subject}:"))
            });
        }
        Ok(all.iter().map(Value::to_string).collect())
    };
    assert_eq!(
        findings("networks|names|attachments|sources|drops|pods")?,
        ""
    );
    sh(
        all["vault"].space(),
        "ip link add other0 up type veth peer name other1; ip link set other1 up",
    )?;
    all.connect(n3, "careless", "back")?;
    expect_output(n1, "networks", true, &["careless"])?;
    let found = findings("networks")?;
    ensure!(
        ["container vault", "other0", "not for those on n3"]
            .iter()
            .all(|part| found.contains(part)),
        "{found}"
    );
    Ok(())
}

/// On a node without `br_netfilter`, where the bridge's table reports.
fn flooded_frame_is_no_refusal(member: &Member) -> Result {
    let (mut all, containers) = (
        Containers::default(),
        [("client", "one"), ("idle", "one"), ("stranger", "two")],
    );
    containers
        .iter()
        .try_for_each(|(name, network)| all.connect(member, name, network))?;
    for (name, arrives) in [("idle", true), ("idle", true), ("stranger", false)] {
        sh(
            member.node.space(),
            "ip link set cbr0 type bridge fdb_flush",
        )?;
        expect_datagram(
            all["client"].space(),
            &all[name].ipv4().to_string(),
            all[name].space(),
            arrives,
        )?;
    }
    let flows = expect_output(
        member,
        "flows --refused",
        true,
        &["stranger", "no common network"],
    )?;
    ensure!(!flows.contains("idle"), "{flows}");
    containers
        .iter()
        .try_for_each(|(name, network)| all.disconnect(name, network).map(drop))
}

pub fn mistakes_leave_nothing() -> Result {
    let mut testbed = Testbed::new()?;
    let (mut all, member) = (Containers::default(), &mut testbed.member);
    ensure!(!ruleset(member.node.space())?.contains("heddle_networks"));
    let list = |count| Vec::from_iter((0..count).map(|number| format!("n{number}"))).join(",");
    all.connect(member, "full", &list(32))?;
    all.connect(member, "vault", "back:internal")?;
    all["full"].wait_for_answer("example.com", &[OUTSIDE.into()])?;
    all["vault"].expect_failure("example.com", "ServFail")?;
    // Without IgnoreUnknown.
    member.add_pod_with_args("typed", "HEDDLE_NETWORKS=Shop, back")?;

    let host = member.node.space().clone();
    let state = || {
        sh(
            &host,
            "ip -o link | grep -c veth; ls /var/lib/cni/networks/heddle; cat /run/heddle/networks.json; /opt/cni/heddle networks",
        )
    };
    let before = state()?;
    for (name, networks, text) in [
        ("new", "shop,", r#""" is not the name of a network"#),
        ("new", "shop,my.net", r#""my.net" is not the name"#),
        ("new", "back:intern", "is not valid in a network's ports"),
        ("new", &"n".repeat(64), "1 to 63 letters"),
        ("new", "heddle:internal", "cannot be internal"),
        ("new", "a;HEDDLE_NETWORKS=b", "has it twice"),
        ("new", &list(5000), "at most 32 networks, not in 5000"),
        ("full", "one-more", "at most 32 networks, not in 33"),
    ] {
        ensure_fails_with(all.connect(member, name, networks), text)?;
    }
    lab::wait::until(lab::wait::TIMEOUT, "the previous state", || {
        ensure!(state()? == before, "{before}\n{}", state()?);
        Ok(())
    })?;

    member.stop(false)?;
    sh(&host, "sed -i '/^names = /d' /etc/heddle/heddle.toml")?;
    member.start()?;
    expect_output(member, "status", false, &[r#""names" is false"#])?;
    ensure_fails_with(all.connect(member, "new", "shop"), "names = true")?;
    all.expect_matrix()
}

pub fn hosts_have_names_and_ignored_names_are_reported() -> Result {
    let mut cluster = cluster("")?;
    let mut all = Containers::default();
    let aliases = Vec::from_iter((0..20).map(|number| format!("a{number}")));
    let aliases = serde_json::json!({"aliases": {"heddle": aliases}}).to_string();
    all.connect_with(&cluster.members[0], "monitor", "heddle", "", &aliases)?;
    all.connect(&cluster.members[2], "db", "heddle")?;
    let monitor = &all["monitor"];
    monitor.wait_for_answer("db", &[all["db"].ipv4()])?;
    let is_reported = |status: &serde_json::Value| status.to_string().contains("5 of the names");
    cluster.members[0].wait_for("a warning", is_reported)?;

    cluster.members[2].stop(true)?;
    // NXDomain shows that the query was not forwarded: the lab has no other name server, so
    // forwarding would end in SERVFAIL.
    monitor.expect_failure("db", "NXDomain")?;
    let client = lab::probe::dns::Client::new(monitor.space(), monitor.gateways()[0])?;
    for (name, expected) in [
        ("n3.hosts", "[192.0.2.13]"),
        ("hosts", "[192.0.1.11, 192.0.1.12, 192.0.2.13]"),
    ] {
        let mut found = client.resolve(&format!("{name}.heddle.internal."))?;
        found.retain(std::net::IpAddr::is_ipv4);
        found.sort();
        assert_eq!(format!("{found:?}"), expected);
    }
    Ok(())
}

/// Two previews share the network `public`.
pub fn own_project_wins_and_free_addresses_are_named() -> Result {
    let cluster = cluster("")?;
    let (first, second) = (&cluster.members[0], &cluster.members[1]);
    let mut all = Containers::default();
    all.connect(first, "a-web", "a,public")?;
    all.connect(second, "a-api", "a,public")?;
    all.connect(second, "b-api", "b,public")?;
    all.connect(first, "proxy", "public")?;
    let (own, other) = (all["a-api"].ipv4(), all["b-api"].ipv4());
    let expect = |client: &str, name: &str, expected: &[IpAddr]| {
        wait::until(wait::TIMEOUT, name, || {
            let mut found = all[client].resolve(name)?;
            found.sort();
            ensure!(found == expected, "{client}: {found:?}");
            Ok(())
        })
    };
    expect("proxy", "api", &[own, other])?;
    expect("a-web", "api.public", &[own, other])?;
    expect("a-web", "api", &[own])?;
    expect("a-api", "api", &[own, other])?;
    expect("a-web", "api.heddle.internal", &[own])?;

    all.disconnect("a-api", "a,public")?;
    let trace = first.heddle(&format!("trace web {own}:80")).output()?;
    ensure!(trace.stdout.contains("it is not leased"), "{trace:?}");
    Ok(())
}
