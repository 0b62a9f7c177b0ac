//! The page on hosts without Kubernetes.
use std::net::{TcpStream, UdpSocket};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, gossip_config};
use lab::probe::{TcpEcho, exchange};
use lab::{Browser, Result};
use serde_json::json;

use super::DAEMON_ADDRESS;
use super::server::{forward, with_server};
use crate::networks::containers::Containers;

/// The terms of Kubernetes in the page's own texts. Events are those of `heddle events`.
const KUBERNETES_TERMS: &str = r"(document.body.innerText.replace($('events').innerText, '')
    + $('map-filter').placeholder).match(/\b(pod|namespace|service|workload|polic)\w*/gi) ?? []";
/// The words of the table of connections that are on more than one line.
const BROKEN_WORDS: &str = r"[...document.querySelectorAll('#map-table td:not(:first-child)')]
    .flatMap(({ firstChild }) => [...firstChild.data.matchAll(/\S+/g)].filter(word => {
        const range = new Range();
        range.setStart(firstChild, word.index);
        range.setEnd(firstChild, word.index + word[0].length);
        return range.getClientRects().length > 1;
    })).flat()";

/// Its first screenshot is that of the manual.
pub fn page_shows_containers_and_networks() -> Result {
    let config = gossip_config(&["192.0.1.11"], "names = true\nflow_history = true");
    let mut cluster = Cluster::new(&config)?;
    sh(
        cluster.members[0].node.space(),
        "chmod 600 /etc/heddle/heddle.toml",
    )?;
    cluster.start()?;
    cluster.ready()?;
    let mut containers = Containers::default();
    containers.connect(&cluster.members[0], "proxy", "blog,shop")?;
    containers.connect(&cluster.members[0], "wordpress", "blog")?;
    containers.connect(&cluster.members[2], "storefront", "shop")?;
    containers.expect_matrix()?;

    let node = &cluster.members[0].node;
    with_server(node, forward, |url| {
        let mut browser = Browser::open(node, url)?;
        browser.wait_for_texts("pods-part", &["2 containers", "proxy\tblog, shop"])?;
        expect_none(&mut browser, KUBERNETES_TERMS)?;
        browser.wait_for("document.querySelectorAll('li > time').length === events.length")?;
        browser.screenshot("page-hosts")?;

        browser.click("#map-link")?;
        browser.wait_for_texts("map-namespace", &["all networks", "blog", "shop"])?;
        browser.click("#map-table [aria-label^='proxy to storefront: allowed']")?;
        browser.wait_for_texts("map-detail", &["proxy container"])?;
        expect_none(&mut browser, KUBERNETES_TERMS)?;
        browser.screenshot("map-hosts")?;

        // The width of the table on a phone with 390 pixels.
        browser.evaluate("$('map-table').style.width = '332px'")?;
        expect_none(&mut browser, BROKEN_WORDS)?;

        // A container with several networks is found under each one.
        browser.evaluate("location.hash = 'map&namespace=shop'")?;
        browser.wait_for_texts("map-scope", &["Show all"])?;
        browser.wait_for_texts("map-table", &["proxy\twordpress"])
    })
}

pub fn page_hides_unused_addresses_and_marks_unanswered_connections() -> Result {
    let cluster = Cluster::fixed("flow_history = true")?;
    let member = &cluster.members[0];
    let add = |name: &str| {
        member.add_pod_with_args(name, &format!("IgnoreUnknown=1;K8S_POD_NAME={name}"))
    };
    let (client, web, syslog) = (add("client")?, add("web")?, add("syslog")?);
    let _server = TcpEcho::start(web.pod.space(), "[::]:80".parse()?)?;
    exchange(client.pod.space(), (web.addresses[0], 80).into(), b"hello")?;
    let (closed, silent) = ((web.addresses[0], 81), (syslog.addresses[0], 514));
    ensure!(client.pod.run(|| TcpStream::connect(closed)).is_err());
    let send = || UdpSocket::bind("0.0.0.0:0")?.send_to(b"hello", silent);
    client.pod.run(send)?;

    // Docker's driver leases an IPv6 address even on a network without IPv6, and records this.
    let mut containers = Containers::default();
    let details = r#"{"dev.heddle.docker": {"has_ipv6": false}}"#;
    containers.connect_with(member, "old", "heddle", "", details)?;

    with_server(&member.node, forward, |url| {
        let mut browser = Browser::open(&member.node, url)?;
        let dual_stack = web.addresses[1].to_string();
        browser.wait_for_texts("pods-part", &["4 containers", "old", &dual_stack])?;
        let rows = browser.evaluate("$('pods').innerText")?;
        let rows = rows.as_str().context("no table")?;
        let with_ipv6 = rows.lines().filter(|row| row.contains("fd32:"));
        ensure!(with_ipv6.count() == 3, "{rows}");

        browser.click("#map-link")?;
        browser.wait_for_texts("map-diagram", &["✓ 80", "? 81", "→ 514/UDP"])?;
        browser.click("#map-table [aria-label^='client to web: unanswered']")?;
        browser.wait_for_texts("map-detail", &["? unanswered", "nothing listens"])?;
        browser.screenshot("map-unanswered")
    })
}

fn expect_none(browser: &mut Browser, list: &str) -> Result {
    let found = browser.evaluate(list)?;
    ensure!(found == json!([]), "{found}");
    Ok(())
}

/// `curl` stands for sshd, which connects to the socket as the user who has logged in.
pub fn advised_command_opens_the_map_to_one_user() -> Result {
    let cluster = Cluster::fixed(&format!("http = \"{DAEMON_ADDRESS}\""))?;
    let node = &cluster.members[0].node;
    let mut browser = Browser::open(node, &format!("http://{DAEMON_ADDRESS}/#map"))?;
    let login = "ssh -t -L 9946:/run/heddle/page.sock 192.0.1.11 'sudo ";
    browser.wait_for_texts("map-command", &[login])?;
    let advice = browser.evaluate("$('map-command').textContent")?;
    let as_root = advice
        .as_str()
        .and_then(|text| text.strip_prefix(login)?.strip_suffix(" && cat'"));
    let as_root = as_root.with_context(|| format!("{advice}"))?;

    let get_map = |user: u32, socket: &str| {
        let as_user = format!("setpriv --reuid {user} --regid {user} --clear-groups");
        let curl = format!("curl -fsS --unix-socket /run/heddle/{socket} localhost/cluster/map");
        sh(node.space(), &format!("{as_user} {curl}"))
    };
    ensure!(get_map(1000, "page.sock").is_err());
    sh(node.space(), &format!("USER=1000; {as_root}"))?;
    ensure!(get_map(1000, "page.sock")?.contains("\"connections\""));
    ensure!(get_map(1000, "heddle.sock").is_err());
    ensure!(get_map(1001, "page.sock").is_err());
    Ok(())
}
