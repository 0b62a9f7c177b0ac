//! The map of workloads: with generated flows of a large cluster, and with real connections.
use std::net::TcpStream;

use anyhow::ensure;
use lab::probe::http_request;
use lab::{Browser, Result};
use serde_json::json;

use super::interaction::{expect_legible, tab_to};
use super::server::{forward, response, with_server};
use super::{DAEMON_ADDRESS, MALICIOUS_NAMES, as_in_kubernetes, with_200_nodes};
use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::{Testbed, policy};

const MAP_REQUESTS: &str =
    "performance.getEntriesByType('resource').filter(({ name }) => name.includes('/map')).length";
/// The number of boxes and labels of the graph that overlap another one.
const OVERLAPS: &str = "[...document.querySelectorAll('#map-diagram .fill')].map(item => item.getBoundingClientRect())
    .filter((a, _, all) => all.some(b => a !== b && a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom)).length";

pub fn map_of_500_workloads_is_usable_and_escapes_names() -> Result {
    with_200_nodes(|node, url| {
        let markup = MALICIOUS_NAMES[0];
        let mut browser = Browser::open(node, url)?;
        browser.wait_for_texts("pods", &[markup])?;
        ensure!(browser.evaluate(MAP_REQUESTS)? == 0);
        tab_to(&mut browser, "#map-link")?;
        browser.press("Enter")?;
        browser.wait_for_texts("map-scope", &["500 workloads", "10 refused"])?;
        let gaps = ["n3: <img", "history is off on n2", "1,200 refused packets"];
        browser.wait_for_texts("map-gaps", &gaps)?;
        browser.wait_for("document.querySelectorAll('.matrix tbody tr').length === 25")?;
        expect_legible(&mut browser, "map-500")?;

        // By keyboard, from the first namespace to the policy of its refused connection.
        tab_to(&mut browser, "#map-diagram button")?;
        browser.press("Enter")?;
        browser.wait_for_texts("map-detail-title", &["__proto__"])?;
        browser.press("ArrowDown")?;
        browser.wait_for("document.activeElement.matches('.matrix td button')")?;
        tab_to(&mut browser, "#map-zoom")?;
        browser.press("Enter")?;
        browser.wait_for_texts("map-diagram", &["app019", "constructor", "team24"])?;
        browser.screenshot("map-namespace")?;
        tab_to(&mut browser, "#map-detail li button")?;
        browser.press("Enter")?;
        let label = format!("podSelector:\n  matchLabels:\n    app: {}\n", json!(markup));
        let details = [
            "✕ refused",
            "5432/TCP",
            "1,234 packets",
            &label,
            "ClusterNetworkPolicy out",
            "tier: Admin",
            "guard\npod_connections",
            "It no longer exists.",
        ];
        browser.wait_for_texts("map-detail", &details)?;
        browser.wait_for("document.activeElement.id === 'map-detail-title'")?;

        // A new workload moves the others. Selection and focus stay.
        browser.click("#map-diagram [aria-pressed=true]")?;
        browser.evaluate("fetch('grow').then(() => $('map-update').click())")?;
        browser.wait_for_texts("map-diagram", &["added0"])?;
        browser.wait_for("document.activeElement.matches('.refused[aria-pressed=true]')")?;
        browser.wait_for_texts("map-detail", &details)?;

        browser.click("#map-all")?;
        browser.wait_for_texts("map-scope", &["501 workloads"])?;
        browser.click("#map-refused")?;
        browser.wait_for_texts("map-scope", &["11 workloads, 10 connections"])?;
        browser.wait_for("document.querySelectorAll('.arrow.refused').length === 10")?;
        ensure!(browser.evaluate(OVERLAPS)? == 0);
        expect_legible(&mut browser, "map-refused")?;
        browser.click("#map-filter")?;
        browser.enter("APP451 5432")?;
        browser.wait_for_texts("map-scope", &["2 workloads, 1 connection,"])?;
        let effects = "['owned' in window, document.images.length, document.scripts.length]";
        let effects = browser.evaluate(effects)?;
        ensure!(effects == json!([false, 0, 1]), "{effects}");
        Ok(())
    })
}

/// Its screenshot is that of the manual.
pub fn shop_is_grouped_and_has_no_probes_or_dns() -> Result {
    let cluster = lab::overlay::Cluster::fixed("")?;
    let node = &cluster.members[0].node;
    let respond = |path: &str| match path {
        "/cluster/map" => response(
            "200 OK",
            "application/json",
            &super::workloads::shop().to_string(),
        ),
        _ => as_in_kubernetes(&forward(path)),
    };
    with_server(node, respond, |url| {
        let mut browser = Browser::open(node, &format!("{url}#map"))?;
        browser.wait_for_texts(
            "map-scope",
            &["8 workloads, 8 connections, 1 refused", "are hidden"],
        )?;
        browser.wait_for_texts("map-diagram", &["API server"])?;
        assert_eq!(browser.evaluate("[...document.querySelectorAll('.namespace')].map(frame => frame.textContent).sort()")?, json!(["ingress", "kube-system", "shop"]));
        ensure!(browser.evaluate(OVERLAPS)? == 0);
        browser.screenshot("map-shop")?;
        browser.click("#map-routine")?;
        browser.wait_for_texts("map-scope", &["9 workloads, 18 connections"])
    })
}

pub fn map_shows_real_connections_only_on_the_socket() -> Result {
    let config = format!("flow_history = true\nhttp = \"{DAEMON_ADDRESS}\"");
    let testbed = Testbed::with(24, &config)?;
    let start = |node, name: &str| {
        let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": name, "uid": name, "controller": true});
        let pod = format!("{name}-0");
        let metadata = json!({"name": pod, "namespace": "default", "labels": {"app": name}, "ownerReferences": [owner]});
        testbed.start(node, &pod, json!({"metadata": metadata, "spec": {}}))
    };
    let (web, batch, db) = (start(0, "web")?, start(0, "batch")?, start(1, "db")?);
    let _servers = testbed.serve(&db, &[5432])?;
    let app = |name| json!({"matchLabels": {"app": name}});
    let spec =
        json!({"podSelector": app("db"), "ingress": [{"from": [{"podSelector": app("web")}]}]});
    let only_web = policy("only-web", &spec);
    testbed.objects.set("networkpolicies", only_web);
    testbed.wait_until_applied()?;
    testbed.expect(&web, &db, 5432, Outcome::Connected)?;
    testbed.expect(&batch, &db, 5432, Outcome::Refused)?;

    let node = &testbed.members[0].node;
    for path in ["/cluster/map", "/pods/names"] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost");
        let response = node.run(|| http_request(TcpStream::connect(DAEMON_ADDRESS)?, &request))?;
        ensure!(response.starts_with("HTTP/1.1 404"), "{response}");
    }
    let response = node.run(|| forward("/cluster/map?minutes=soon"));
    ensure!(response.contains("use minutes=NUMBER"), "{response}");
    with_server(node, forward, |url| {
        let mut browser = Browser::open(node, url)?;
        let address = web.addresses[0].to_string();
        browser.wait_for_texts("pods", &["default/web-0", "StatefulSet web", &address])?;
        browser.screenshot("page-pods")?;
        browser.evaluate("location.hash = 'map&minutes=60'")?;
        for (client, verdict) in [("web", "allowed"), ("batch", "refused")] {
            let label = format!("default/{client} to default/db: {verdict}, 5432/TCP");
            browser.click(&format!("#map-diagram [aria-label='{label}']"))?;
            let details = [verdict, "NetworkPolicy default/only-web", "app: web"];
            browser.wait_for_texts("map-detail", &details)?;
        }
        browser.screenshot("map-real")?;
        browser.click("#map-diagram [aria-label^='default/db: StatefulSet']")?;
        browser.wait_for_texts("map-detail", &["Incoming", "default/web", "default/batch"])?;

        browser.evaluate(&format!("location = 'http://{DAEMON_ADDRESS}/#map'"))?;
        browser.wait_for_texts("map-command", &["page.sock 192.0.1.11"])?;
        browser.wait_for_texts("map-view", &["kubectl heddle ui"])?;
        ensure!(browser.evaluate(MAP_REQUESTS)? == 0);
        Ok(())
    })
}
