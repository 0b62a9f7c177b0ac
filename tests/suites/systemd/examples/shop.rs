//! The guide for a web application.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::{bail, ensure};
use lab::inspect::sh;
use lab::systemd::Machine;
use lab::{Result, guide, tutorial, wait};

use super::{Layout, Site, reboot};
use crate::systemd::host::{Host, TIMEOUT};
use crate::systemd::runtimes::expect_page;

const GUIDE: &str = "docs/guides/web-application.md";
const HOST1: &str = "192.0.1.11";
const HOST2: &str = "192.0.2.12";
const FLOATING: &str = "192.0.1.80";
const SITE: &str = "shop.example.test";
/// The fewest requests of a client during a deployment.
const MIN_REQUESTS: usize = 500;
/// The control: the name is a plain alias.
const ALIAS: &str = r#"
services:
  app:
    labels: !reset {}
    networks: {public: {aliases: [shop-live]}, back: {}}"#;

pub fn deployment_loses_no_request() -> Result {
    follow_guide(Layout::Routed, |site| {
        for answers in deploy_under_load(site, "1")? {
            eprintln!("with the label, {answers}");
            ensure!(answers.lost() == 0, "{answers}");
        }
        broken_versions_are_not_deployed(site)?;
        for host in [&site.host1, &site.host2] {
            host.machine
                .write("/root/shop/compose.override.yaml", ALIAS)?;
        }
        for answers in deploy_under_load(site, "2")? {
            eprintln!("with an alias, {answers}");
            ensure!(answers.lost() > 0, "{answers}");
        }
        Ok(())
    })
}

pub fn application_survives_the_loss_of_a_host() -> Result {
    follow_guide(Layout::Routed, |site| {
        // These containers compete for the addresses at each boot.
        for host in [&site.host1, &site.host2] {
            for name in ["admin", "blog", "wiki"] {
                start_private_server(host, &format!("--name {name}"))?;
            }
        }
        let client = Client::through_proxy(&site.laptop)?;
        site.host2.machine.power_off()?;
        expect_replicas(site, HOST1, &["host1"])?;
        expect_database(site)?;
        site.host2.machine.boot()?;
        expect_replicas(site, HOST1, &["host1", "host2"])?;
        expect_database(site)?;
        let answers = client.stop()?;
        eprintln!("during a reboot of host2, {answers}");
        ensure!(!answers.lines.iter().any(|line| line == "private"));

        unplug_host2(site)?;

        site.host1.machine.power_off()?;
        site.host2
            .sh("cd /root/shop; docker compose up --wait proxy")?;
        expect_replicas(site, HOST2, &["host2"])?;
        reboot(&mut site.host2)?;
        expect_replicas(site, HOST2, &["host2"])?;
        site.host1.machine.boot()?;
        expect_replicas(site, HOST1, &["host1", "host2"])?;
        expect_database(site)
    })
}

pub fn proxy_publishes_only_its_sites() -> Result {
    follow_guide(Layout::Routed, |site| {
        let names = "--name admin --hostname shop --network-alias shop.example.test";
        start_private_server(&site.host1, names)?;
        start_private_server(
            &site.host2,
            "--name www-blog --label heddle.dev/healthy-name=blog-live",
        )?;
        let from_proxy = "docker exec shop-proxy-1 wget -qO-";
        for name in ["admin", "www-blog", "blog-live"] {
            expect_page(&site.host1, &format!("{from_proxy} {name}:8000"), "private")?;
        }
        for host in [
            "admin",
            "admin:8000",
            "admin.example.test",
            "admin.public.heddle.internal",
            "admin.shop.example.test",
            "app.example.test",
            "blog.example.test",
            "blog-live",
            "db:5432",
            "localhost:2019",
            "shop",
            "shop.example.test.admin",
        ] {
            assert_eq!(site.laptop.sh(&fetch(HOST1, host, "/"))?, "unknown site");
        }
        expect_replicas(site, HOST1, &["host1", "host2"])?;
        database_is_closed_to_the_proxy(&site.host1)?;

        // The section "Publish your own sites".
        site.host1.sh("cd /root/shop
            block=$(sed -n '/^http:..shop/,/^}/{s/shop/blog/; p}' caddy/Caddyfile)
            echo \"$block\" >>caddy/Caddyfile
            docker compose exec proxy caddy reload --config /etc/caddy/Caddyfile")?;
        let blog = fetch(HOST1, "blog.example.test", "/");
        assert_eq!(site.laptop.sh(&blog)?, "private\n");
        Ok(())
    })
}

pub fn floating_address_follows_a_working_proxy() -> Result {
    follow_guide(Layout::OneLan, |site| {
        let recipe = &guide::blocks(GUIDE, "Add a floating address", "sh")?[0];
        let edit = format!("sed -i s/192.168.1.80/{FLOATING}/ keepalived/keepalived.conf");
        for host in [&site.host1, &site.host2] {
            host.sh(&format!("cd /root/shop\n{edit}\n{recipe}"))?;
        }
        let [first, second] = wait::until(TIMEOUT, "one holder", || match holders(site)?[..] {
            ["host1"] => Ok(["host1", "host2"]),
            ["host2"] => Ok(["host2", "host1"]),
            ref others => bail!("{others:?} have the address"),
        })?;
        let compose = |name, arguments| {
            let script = format!("cd /root/shop; docker compose {arguments}");
            host_named(site, name).sh(&script)
        };
        expect_replicas(site, FLOATING, &["host1", "host2"])?;

        // A daemon that starts while its host holds the floating address must still use the host's
        // own address as its endpoint.
        host_named(site, first).sh("systemctl restart heddle")?;
        for host in [&site.host1, &site.host2] {
            host.wait_ready(1)?;
            let peers = host.sh("heddle peers")?;
            ensure!(!peers.contains(FLOATING), "{peers}");
        }

        compose(first, "stop proxy")?;
        expect_holder(site, second)?;
        expect_replicas(site, FLOATING, &["host1", "host2"])?;

        // Kill keepalived and restart it, so that it finds the PID files of its last run, as it
        // would after a power failure.
        compose(first, "kill keepalived")?;
        compose(first, "start proxy keepalived")?;
        sh(site.fabric.space(), &format!("ip link set {second} down"))?;
        expect_holder(site, first)?;
        expect_replicas(site, FLOATING, &[first])?;

        sh(site.fabric.space(), &format!("ip link set {second} up"))?;
        expect_replicas(site, FLOATING, &["host1", "host2"])?;
        expect_holder(site, first)?;
        for host in [&site.host1, &site.host2] {
            wait::until(TIMEOUT, "a healthy host", || host.sh("heddle doctor"))?;
        }
        Ok(())
    })
}

fn host_named<'a>(site: &'a Site, name: &str) -> &'a Host {
    if name == "host1" {
        &site.host1
    } else {
        &site.host2
    }
}

/// The hosts that have the floating address.
fn holders(site: &Site) -> Result<Vec<&'static str>> {
    let mut holders = Vec::new();
    for name in ["host1", "host2"] {
        let addresses = host_named(site, name).sh("ip -brief address show eth0")?;
        if addresses.contains(FLOATING) {
            holders.push(name);
        }
    }
    Ok(holders)
}

/// Waits until only this host has the floating address.
fn expect_holder(site: &Site, name: &str) -> Result {
    wait::until(TIMEOUT, &format!("the address on {name}"), || {
        let holders = holders(site)?;
        ensure!(holders == [name], "{holders:?} have the address");
        Ok(())
    })
}

/// Follows the guide, and calls `examine` before the application is removed. Both hosts then run
/// version 2.
fn follow_guide(layout: Layout, examine: impl Fn(&mut Site) -> Result) -> Result {
    let mut site = Site::new("shop", layout)?;
    tutorial::follow(GUIDE, |step| {
        if step.command.ends_with("compose down") {
            examine(&mut site)?;
        }
        site.run(step)
    })
}

/// Deploys a version on both hosts. Returns the answers through the proxy, and directly by name.
fn deploy_under_load(site: &Site, version: &str) -> Result<[Answers; 2]> {
    let proxied = Client::through_proxy(&site.laptop)?;
    let direct = Client::by_name(&site.host2.machine)?;
    // A one-off container, such as a console, is no replica.
    site.host1
        .sh("cd /root/shop; docker compose run --detach --no-deps --name console app sleep 600")?;
    for host in [&site.host1, &site.host2] {
        host.sh(&format!("/root/shop/deploy.sh shop:{version}"))?;
    }
    site.host1
        .sh("docker exec console true; docker rm --force console")?;
    for client in [&proxied, &direct] {
        wait::until(5 * TIMEOUT, "enough requests", || {
            let answers = client.answers()?;
            ensure!(answers.lines.len() >= MIN_REQUESTS, "{answers}");
            for host in ["host1", "host2"] {
                let page = format!("shop {version} on {host}");
                ensure!(answers.lines.contains(&page), "{page} is missing");
            }
            Ok(())
        })?;
    }
    Ok([proxied.stop()?, direct.stop()?])
}

/// One image never becomes healthy, and one lacks a command.
fn broken_versions_are_not_deployed(site: &Site) -> Result {
    let host = &site.host1;
    let state = "docker ps --all --quiet; docker image inspect --format '{{.Id}}' shop:current";
    let before = host.sh(state)?;
    let client = Client::through_proxy(&site.laptop)?;
    host.sh("printf 'FROM shop:1\\nCMD [\"sleep\", \"600\"]' | docker build --tag silent -")?;
    for image in ["silent", "busybox"] {
        let output = host.expect_failure(&format!("START_TIME=5 /root/shop/deploy.sh {image}"))?;
        ensure!(output.stderr.contains("was not deployed"), "{output:?}");
        assert_eq!(host.sh(state)?, before);
    }
    let answers = client.stop()?;
    ensure!(answers.lost() == 0, "{answers}");
    Ok(())
}

/// The proxy can lose only the request that host2 is handling. A direct client loses requests until
/// the names of host2 are gone.
fn unplug_host2(site: &Site) -> Result {
    let proxied = Client::through_proxy(&site.laptop)?;
    let direct = Client::by_name(&site.host1.machine)?;
    sh(site.fabric.space(), "ip link set host2 down")?;
    wait::until(TIMEOUT, "the end of the names of host2", || {
        site.host1
            .sh("heddle names | grep '^shop-live.public .* down'")
    })?;
    expect_replicas(site, HOST1, &["host1"])?;
    let [proxied, direct] = [proxied.stop()?, direct.stop()?];
    eprintln!("with host2 unplugged, {proxied}; {direct}");
    ensure!(proxied.lost() <= 1, "{proxied}");
    sh(site.fabric.space(), "ip link set host2 up")?;
    expect_replicas(site, HOST1, &["host1", "host2"])
}

fn database_is_closed_to_the_proxy(host: &Host) -> Result {
    let format = "{{.NetworkSettings.Networks.shop_back.IPAddress}}";
    let address = host.sh(&format!("docker inspect --format '{format}' shop-db-1"))?;
    let connect = format!("nc -w 3 {} 5432", address.trim());
    host.sh(&format!("docker exec shop-app-2 {connect}"))?;
    host.expect_failure(&format!("docker exec shop-proxy-1 {connect}"))
        .map(drop)
}

/// A container in the proxy's network, with the application's port.
fn start_private_server(host: &Host, options: &str) -> Result {
    let server = "sh -c 'echo private >index.html; exec httpd -f -p 8000'";
    let run = "docker run --detach --restart always --stop-signal KILL --network public";
    host.sh(&format!("{run} {options} busybox {server}"))
        .map(drop)
}

/// Waits until 30 requests in a row are answered by exactly these hosts.
fn expect_replicas(site: &Site, proxy: &str, hosts: &[&str]) -> Result {
    let script = format!("for _ in $(seq 30); do {}; done", fetch(proxy, SITE, "/"));
    let pages = hosts.iter().map(|host| format!("shop 2 on {host}"));
    let expected: BTreeSet<String> = pages.collect();
    wait::until(TIMEOUT, &format!("the replicas of {hosts:?}"), || {
        let output = site.laptop.sh(&script)?;
        let found: BTreeSet<String> = output.lines().map(str::to_owned).collect();
        ensure!(
            found == expected && output.lines().count() == 30,
            "{output}"
        );
        Ok(())
    })
}

/// Waits until ten requests in a row are counted, after the one of the guide.
fn expect_database(site: &Site) -> Result {
    let visit = fetch(HOST1, SITE, "/visits/");
    wait::until(TIMEOUT, "the database", || {
        let output = site
            .laptop
            .sh(&format!("for _ in $(seq 10); do {visit}; done"))?;
        let is_counted = |line: &&str| line.starts_with("visit ") && *line != "visit 1";
        ensure!(output.lines().filter(is_counted).count() == 10, "{output}");
        Ok(())
    })
}

fn fetch(proxy: &str, host: &str, path: &str) -> String {
    format!("curl -sS --max-time 10 -H 'Host: {host}' http://{proxy}{path}")
}

/// Requests the application's page again and again, each time on a new connection.
struct Client<'a> {
    machine: &'a Machine,
    /// Also the name of its unit.
    route: &'static str,
}

/// One line for each request: the page, or an error.
struct Answers {
    route: &'static str,
    lines: Vec<String>,
}

impl<'a> Client<'a> {
    fn through_proxy(machine: &'a Machine) -> Result<Self> {
        let request =
            format!("busybox timeout 10 busybox wget -qO- --header 'Host: {SITE}' http://{HOST1}/");
        Self::start(machine, "proxied", "", &request)
    }

    /// The client is a container, which looks up the name for each request.
    fn by_name(machine: &'a Machine) -> Result<Self> {
        let container = "docker run --rm --network public --volume /run/load:/run/load busybox";
        let request = "timeout 2 wget -qO- http://shop-live:8000/";
        Self::start(machine, "direct", container, request)
    }

    fn start(
        machine: &'a Machine,
        route: &'static str,
        wrapper: &str,
        request: &str,
    ) -> Result<Self> {
        let script = format!(
            "until [ -e /run/load/stop ]; do {request} 2>/dev/null || echo failed; sleep 0.02; done >/run/load/answers"
        );
        machine.sh("rm -rf /run/load")?;
        machine.write("/run/load/client.sh", script)?;
        machine.sh(&format!(
            "systemd-run --unit {route} {wrapper} sh /run/load/client.sh"
        ))?;
        wait::until(TIMEOUT, "the first answer", || {
            machine.sh("test -s /run/load/answers")
        })?;
        Ok(Self { machine, route })
    }

    fn answers(&self) -> Result<Answers> {
        let text = self.machine.sh("cat /run/load/answers")?;
        Ok(Answers {
            route: self.route,
            lines: text.lines().map(str::to_owned).collect(),
        })
    }

    fn stop(self) -> Result<Answers> {
        self.machine.sh("touch /run/load/stop")?;
        wait::until(TIMEOUT, "the end of the client", || {
            self.machine
                .sh(&format!("! systemctl is-active {}", self.route))
        })?;
        self.answers()
    }
}

impl Answers {
    fn lost(&self) -> usize {
        let is_lost = |line: &&String| !line.starts_with("shop ");
        self.lines.iter().filter(is_lost).count()
    }
}

impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (lost, all) = (self.lost(), self.lines.len());
        write!(f, "{lost} of {all} {} requests were lost", self.route)
    }
}
