//! The daemon's status page in a headless browser: its content, its reaction to keyboard and mouse,
//! and that it never interprets the names of nodes as HTML or script.

mod hosts;
mod interaction;
mod map;
mod server;
mod workloads;

use std::fs;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::overlay::{Cluster, Member, NEEDS};
use lab::probe::http_request;
use lab::{Case, Fabric, Need, Node, Output, Result, cases};
use serde_json::{Value, json};

use self::server::{forward, not_found, response, with_server};

const DAEMON_ADDRESS: &str = "127.0.0.1:9946";
const BROWSER_TIMEOUT: Duration = Duration::from_secs(120);
/// Names that have an effect if the page uses them as HTML, or as keys of a JavaScript object
/// without checks.
const MALICIOUS_NAMES: [&str; 4] = [
    "<img src=x onerror=\"window.owned=1\">",
    "\"><script>window.owned=1</script>",
    "__proto__",
    "constructor",
];
const PEERS: usize = 200;
/// Sends keyboard and mouse events to the page and writes the results into `<pre id="results">`.
const DRIVER: &str = include_str!("status_page/driver.js");

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain([Need::Program("chromium")]);
        page_shows_the_peers_of_a_cluster,
        page_with_200_nodes_escapes_names,
        hosts::page_shows_containers_and_networks,
        hosts::page_hides_unused_addresses_and_marks_unanswered_connections,
        hosts::advised_command_opens_the_map_to_one_user: ["curl", "setpriv"].map(Need::Program),
        interaction::page_can_be_used_by_keyboard,
        interaction::texts_are_legible_in_both_colour_schemes,
        interaction::links_lead_to_the_pages_of_peers,
        map::map_of_500_workloads_is_usable_and_escapes_names,
        map::shop_is_grouped_and_has_no_probes_or_dns,
        map::map_shows_real_connections_only_on_the_socket,
    ]
}

fn page_shows_the_peers_of_a_cluster() -> Result {
    let cluster = Cluster::fixed(&format!("http = \"{DAEMON_ADDRESS}\""))?;
    let member = &cluster.members[0];
    let args = "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-0";
    let pod = member.add_pod_with_args("web", args)?.addresses[0].to_string();
    // Only root can connect to the socket.
    let request = "GET /pods HTTP/1.1\r\nHost: localhost";
    let socket = || http_request(UnixStream::connect("/run/heddle/heddle.sock")?, request);
    let port = || http_request(TcpStream::connect(DAEMON_ADDRESS)?, request);
    let pods = [member.node.run(socket)?, member.node.run(port)?];
    ensure!(
        pods[0].contains(&pod) && pods[1].ends_with("\r\n\r\nnull"),
        "{pods:?}"
    );
    // Without an API server, the names are those that the runtime has passed.
    let names = member.node.run(|| forward("/pods/names"));
    ensure!(
        names.contains(r#""namespace":"shop","name":"web-0""#),
        "{names}"
    );
    let url = format!("http://{DAEMON_ADDRESS}/#node=n3");
    let dom = open(&member.node, &url, "page-3", "1280,1000")?;
    ensure!(dom.contains("<title>n1 – heddle</title>"), "{dom}");
    for (attribute, text) in [
        ("id=\"ready\"", "class=\"fast\""),
        ("id=\"stale\"", "hidden"),
        ("data-name=\"n1\"", "n1: this node, ready"),
    ] {
        let tag = tag(&dom, attribute)?;
        ensure!(tag.contains(text), "no {text} in {tag}");
    }
    for (name, path) in [("n2", "direct"), ("n3", "vxlan")] {
        let node = tag(&dom, &format!("data-name=\"{name}\""))?;
        ensure!(node.contains("data-state=\"established\""), "{node}");
        let label = format!("aria-label=\"{name}: established, path {path}, RTT ");
        let (_, rtt) = node
            .split_once(&label)
            .with_context(|| format!("no {label} in {node}"))?;
        ensure!(rtt.starts_with(|c: char| c.is_ascii_digit()), "{node}");
        ensure!(rtt.contains("0 % lost, MTU 1450"), "{node}");
        // The connection line has a text label and, for VXLAN, another shape, so colour is not the
        // only difference.
        ensure!(
            dom.contains(&format!(">{path} · ")),
            "no label of {path} in {dom}"
        );
        let line = dom
            .split(&format!("data-way=\"{name}\""))
            .nth(1)
            .unwrap_or_default();
        let line = line.split("data-way").next().unwrap_or_default();
        let line = line.split("</g>").next().unwrap_or_default();
        ensure!(
            line.contains("way tube") == (path == "vxlan"),
            "{name}: {line}"
        );
    }
    // The details of the node in the URL's fragment, and the events.
    for text in [
        "<h2 id=\"detail-title\">n3</h2>",
        "<dd>10.32.3.0/24, fd32:0:0:3::/64</dd>",
        "<b>n2</b>: established",
        "Only the page from the Unix socket lists the containers.",
    ] {
        ensure!(dom.contains(text), "no {text} in {dom}");
    }
    open(&member.node, &url, "page-3-narrow", "640,1200").map(drop)
}

/// Serves the page of a daemon with data of 200 peers, some of which have malicious names. The test
/// gets a node and the URL.
fn with_200_nodes(test: impl FnOnce(&Node, &str) -> Result) -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let config = format!("membership = \"static\"\nhttp = \"{DAEMON_ADDRESS}\"");
    let mut member = Member::new(&fabric, "n1", 1, 11, &config)?;
    let nodes =
        "[[node]]\nname = \"n1\"\nendpoints = [\"192.0.1.11\"]\npod_cidrs = [\"10.32.1.0/24\"]\n";
    member
        .node
        .run(|| fs::write("/etc/heddle/nodes.toml", nodes))?;
    member.start()?;
    member.wait_ready(0)?;
    let page = member.node.run(|| {
        let stream = TcpStream::connect(DAEMON_ADDRESS)?;
        http_request(stream, "GET / HTTP/1.1\r\nHost: heddle")
    })?;
    ensure!(
        page.contains("content-security-policy: default-src 'none'; script-src 'sha256-"),
        "{page}"
    );
    member.stop(true)?;
    with_server(&member.node, generated(as_in_kubernetes(&page)), |url| {
        test(&member.node, url)
    })
}

/// Makes a response with the page that of a daemon in Kubernetes. Its length stays the same.
fn as_in_kubernetes(response: &str) -> String {
    response.replace(r#"data-kubernetes="0""#, r#"data-kubernetes="1""#)
}

fn page_with_200_nodes_escapes_names() -> Result {
    with_200_nodes(|node, url| {
        let dom = open(node, url, "page-200", "1280,2400")?;
        ensure!(dom.matches("role=\"button\"").count() == PEERS + 1, "{dom}");
        for name in MALICIOUS_NAMES {
            let name = name.replace('<', "&lt;").replace('>', "&gt;");
            for element in [format!("<b>{name}</b>"), format!(">{name}</button>")] {
                ensure!(dom.contains(&element), "no {element} in {dom}");
            }
        }
        ensure!(!dom.contains("<img"), "{dom}");
        ensure!(dom.matches("<script").count() == 1, "{dom}");
        open(node, url, "page-200-narrow", "640,2400")?;
        expect_reaction_to_input(node, &format!("{url}driven"))
    })
}

/// Checks the results of [`DRIVER`].
fn expect_reaction_to_input(node: &Node, url: &str) -> Result {
    let dom = dump_dom(node, url, "1280,1000")?.stdout;
    let results = dom.split("<pre id=\"results\">").nth(1);
    let results = results.and_then(|rest| rest.split("</pre>").next());
    let results = results.with_context(|| format!("the script did not finish: {dom}"))?;
    let results: Value = serde_json::from_str(results)?;
    let expected = json!({
        "owned": false, "images": 0, "scripts": 2, "nodes": PEERS + 1,
        "selectedByKey": "w002", "selectedByClick": "w150", "selectedInTable": "w001",
        "selectedMaliciousName": "__proto__", "filteredRows": 10, "filteredConnections": 10,
        "filteredByState": true, "reportsStaleData": true, "ownDetails": true, "pods": true, "services": true,
        "chart": "RTT of the last 1 min: at most 3.10 ms; probes were lost in of samples",
    });
    ensure!(results == expected, "{results:#} instead of {expected:#}");
    Ok(())
}

/// Loads a page in the browser on a node. Returns its DOM, and writes a screenshot to
/// `target/tmp/NAME.png`. Fails if the page logs anything to the console.
fn open(node: &Node, url: &str, name: &str, size: &str) -> Result<String> {
    let screenshot = chromium(node, url, size, "--screenshot=/run/page.png")?;
    let bytes = node.run(|| fs::read("/run/page.png"));
    let bytes = bytes.with_context(|| format!("no screenshot: {screenshot:?}"))?;
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.png"));
    fs::write(file, bytes)?;
    let dom = dump_dom(node, url, size)?;
    for output in [&screenshot, &dom] {
        let log = output.stderr.lines();
        let messages: Vec<_> = log.filter(|line| line.contains(":CONSOLE")).collect();
        ensure!(messages.is_empty(), "{messages:#?}");
    }
    Ok(dom.stdout)
}

/// The browser's output with the DOM of a page as `stdout`.
fn dump_dom(node: &Node, url: &str, size: &str) -> Result<Output> {
    let output = chromium(node, url, size, "--dump-dom")?;
    ensure!(output.stdout.contains("</html>"), "{output:?}");
    Ok(output)
}

/// Runs the browser for 15 s of the page's time, which pass faster than real time.
fn chromium(node: &Node, url: &str, size: &str, action: &str) -> Result<Output> {
    let mut command = node.command("chromium");
    let args = "--headless --no-sandbox --disable-gpu --disable-dev-shm-usage --no-first-run --enable-logging=stderr \
                --user-data-dir=/run/chromium --virtual-time-budget=15000";
    command.args(args.split_whitespace());
    command.args([&format!("--window-size={size}"), action, url]);
    command.env("HOME", "/run/chromium");
    command.deadline(BROWSER_TIMEOUT).output()
}

/// The opening tag that contains an attribute, without its `>`.
fn tag<'a>(dom: &'a str, attribute: &str) -> Result<&'a str> {
    let at = dom
        .find(attribute)
        .with_context(|| format!("no {attribute} in {dom}"))?;
    let begin = dom[..at].rfind('<').unwrap_or_default();
    let end = dom[at..].find('>').map_or(dom.len(), |end| at + end);
    Ok(&dom[begin..end])
}

/// Responds with the daemon's page and with generated data. `/driven` is the page with [`DRIVER`],
/// `/break` makes `/status` fail from then on, and `/grow` adds a workload to the map.
fn generated(page: String) -> impl FnMut(&str) -> String + Send {
    let (status, events) = (status().to_string(), events().to_string());
    let pods =
        json!({"8d1f": ["10.32.1.2"], MALICIOUS_NAMES[0]: ["10.32.1.3", "fd32::3"]}).to_string();
    let body = page.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    // Served without the page's content security policy, which forbids other scripts.
    let driven = body.replace("</body>", &format!("<script>{DRIVER}</script></body>"));
    let (mut is_broken, mut added) = (false, 0);
    move |path| {
        let json = |text: &str| response("200 OK", "application/json", text);
        match path {
            "/" => page.clone(),
            "/driven" => response("200 OK", "text/html", &driven),
            "/status" if is_broken => response("500 Internal Server Error", "text/plain", ""),
            "/status" => json(&status),
            "/events" => json(&events),
            "/pods" => json(&pods),
            "/pods/names" => json(&workloads::pod_names().to_string()),
            "/services" => json(&services().to_string()),
            "/cluster/map" => json(&workloads::map(added).to_string()),
            "/policy/objects" => json(&workloads::objects().to_string()),
            "/break" => {
                is_broken = true;
                json("{}")
            }
            "/grow" => {
                added += 1;
                json("{}")
            }
            _ => not_found(),
        }
    }
}

/// The status of a node with 200 peers, which have all states.
fn status() -> Value {
    let states = [
        "unreachable",
        "failed",
        "suspect",
        "down",
        "waiting",
        "probing",
    ];
    let names = (0..PEERS - MALICIOUS_NAMES.len()).map(|n| format!("w{n:03}"));
    let names = names.chain(MALICIOUS_NAMES.map(str::to_owned));
    let peers = names.enumerate().map(|(n, name)| {
        let state = if n % 20 == 7 {
            states[n / 20 % states.len()]
        } else {
            "established"
        };
        let is_established = state == "established";
        let path = match state {
            "failed" | "waiting" => "none",
            _ => ["vxlan", "direct", "direct+vxlan"][n % 3],
        };
        let peer = json!({
            "state": state,
            "path": path,
            "endpoint": format!("192.0.2.{n}"),
            "pod_cidrs": [format!("10.32.{n}.0/24")],
            "mtu": is_established.then_some(1450),
            "rtt_us": is_established.then_some([240, 900, 3_100, 45_000][n % 4]),
            "loss_percent": if !is_established { 100 } else if n % 17 == 0 { 20 } else { 0 },
            "reason": (!is_established).then_some(MALICIOUS_NAMES[0]),
            "next_probe_s": 1,
        });
        (name, peer)
    });
    json!({
        "node": "n1", "version": "0.6.0", "ready": false, "problems": MALICIOUS_NAMES, "notes": MALICIOUS_NAMES,
        "pod_cidrs": ["10.32.1.0/24"], "underlay": "eth0", "endpoints": ["192.0.2.250"], "mtu": 1450,
        "conflist": null, "peers": peers.collect::<serde_json::Map<_, _>>(), "passes": 7, "writes": 600,
        "changes": {"route": 200}, "drops": {MALICIOUS_NAMES[2]: 7},
        "bgp": [{"address": "192.0.2.1", "state": "established", "bfd": "up", "prefixes": ["10.32.1.0/24"]}],
        "network_policy": {"isolated_pods": 3, "sets": 1, "invalid": [], "problem": null},
        "services": {"in_force": true, "services": 3, "frontends": 4, "frontends_without_endpoints": 0, "endpoints": 5, "problems": 1},
    })
}

/// The first page of the listing.
fn services() -> Value {
    let name = MALICIOUS_NAMES[0];
    let service = json!({
        "name": name, "problems": [{"text": name}],
        "external_addresses": [{"address": "192.0.2.9", "holder": name, "bgp_peers": ["192.0.2.1"]}],
        "ports": [{"port": 80, "protocol": "TCP", "endpoints": [{"unused": null}, {"unused": "it is not serving"}]}],
    });
    json!({"services": [service], "next": name})
}

/// One event for each malicious name. The first one explains the next two.
fn events() -> Value {
    let event = |(name, id): (&str, u8)| {
        let cause = [2, 3].contains(&id).then_some(1);
        json!({
            "id": id, "cause": cause,
            "at": "2026-01-02T03:04:05Z", "count": 2, "kind": "peer_state", "verdict": "bad",
            "object": name, "text": format!("unreachable: {name}"), "remedy": name,
        })
    };
    MALICIOUS_NAMES.into_iter().zip(1..).map(event).collect()
}
