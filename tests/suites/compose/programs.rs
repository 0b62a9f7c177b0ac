//! Programs that depend on names, on the ports in Docker's API, and on reverse lookups.
//! No registry is reachable, so they come from this machine, and run in the image of busybox.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::docker::IMAGE;
use lab::failure::{Failure, ensure_fails, ensure_fails_with};
use lab::guide::blocks;
use lab::probe::{http_request, ping_within};
use lab::resolved::Resolved;
use lab::{Result, find, wait};
use serde_json::{Value, json};

use super::site::{Host, ROUTER, Site};

/// Where Debian 12 has the server. Its other programs are beside it.
pub const POSTGRES: &str = "/usr/lib/postgresql/15/bin/postgres";
const GUIDE: &str = "docs/guides/compose.md";
const REVERSE_PROXY: &str = "A reverse proxy";
const PROJECT: &str = "shop";
/// The libraries and the users of this machine.
const SYSTEM: [&str; 5] = [
    "/usr:/usr:ro",
    "/usr/lib:/lib:ro",
    "/usr/lib64:/lib64:ro",
    "/etc/passwd:/etc/passwd:ro",
    "/etc/group:/etc/group:ro",
];
/// The part of the configuration that nginx's image has.
const NGINX_CONF: &str = "daemon off; user root; pid /tmp/pid; events {}
http { access_log off; include /etc/nginx/conf.d/*.conf; }";

/// Follows the guide. In the end, an upstream has another address.
pub fn nginx_follows_its_upstreams_on_other_hosts() -> Result {
    let site = Site::new(3)?;
    site.write(
        PROJECT,
        "compose.yaml",
        &blocks(GUIDE, REVERSE_PROXY, "yaml")?[0],
    )?;
    site.write(
        PROJECT,
        "proxy.conf",
        &blocks(GUIDE, REVERSE_PROXY, "nginx")?[0],
    )?;
    site.write(PROJECT, "nginx.conf", NGINX_CONF)?;
    let mut proxy = service(
        "nginx -e stderr -c /nginx.conf",
        &[&mount("nginx")?, "./nginx.conf:/nginx.conf:ro"],
    );
    proxy["tmpfs"] = json!(["/tmp", "/var/lib/nginx"]);
    let services = json!({"services": {"proxy": proxy, "app": web_server(80)}});
    site.write(PROJECT, "compose.override.yaml", &services.to_string())?;

    let commands = &blocks(GUIDE, REVERSE_PROXY, "sh")?[0];
    let commands: Vec<&str> = commands
        .lines()
        .filter_map(|line| line.strip_prefix("docker compose ")?.split('#').next())
        .collect();
    let [front, upstreams @ ..] = &site.hosts[..] else {
        unreachable!()
    };
    for host in upstreams {
        host.compose(PROJECT, commands[0])?;
    }
    wait::until(wait::TIMEOUT, "the names of the upstreams", || {
        let names = front.docker.command(lab::overlay::PROGRAM, "names").ok()?;
        let records = names.lines().filter(|line| line.starts_with("app."));
        ensure!(records.count() == upstreams.len(), "{names}");
        Ok(())
    })?;
    front.compose(PROJECT, commands[1])?;
    expect_pages(&site, front, upstreams)?;
    upstreams[0].compose(PROJECT, "restart app")?;
    upstreams[1].compose(PROJECT, "up --detach --force-recreate app")?;
    expect_pages(&site, front, upstreams)?;
    upstreams[0].compose(PROJECT, "up --detach --scale app=2 app")?;
    upstreams[0].docker.run("rm --force shop-app-1")?;
    expect_pages(&site, front, upstreams)
}

/// Runs `examples/previews`. The proxy's host has no other container.
pub fn nginx_on_the_host_serves_previews() -> Result {
    let site = Site::new(2)?;
    let [front, back] = &site.hosts[..] else {
        unreachable!()
    };
    let _resolved = Resolved::start(&site.cluster.members[0].node, ROUTER[0])?;
    let example = find::workspace().join("examples/previews");
    for (project, file) in [
        ("proxy", "compose.yaml"),
        ("proxy", "previews.conf"),
        ("app", "compose.yaml"),
    ] {
        site.write(
            project,
            file,
            &fs::read_to_string(example.join(project).join(file))?,
        )?;
    }
    site.write("proxy", "nginx.conf", NGINX_CONF)?;
    let mut proxy = service(
        "nginx -e stderr -c /nginx.conf",
        &[&mount("nginx")?, "./nginx.conf:/nginx.conf:ro"],
    );
    proxy["tmpfs"] = json!(["/tmp", "/var/lib/nginx"]);
    for (project, services) in [
        ("proxy", json!({"proxy": proxy})),
        ("app", json!({"web": web_server(80)})),
    ] {
        site.write(
            project,
            "compose.override.yaml",
            &json!({"services": services}).to_string(),
        )?;
    }
    front.compose("proxy", "up --detach")?;
    let expect = |host: &str, text: &str| {
        wait::until(wait::TIMEOUT, host, || {
            let stream = site
                .router()
                .run(|| TcpStream::connect((front.addresses[0], 80)))?;
            let response = http_request(stream, &format!("GET / HTTP/1.1\r\nHost: {host}"))?;
            ensure!(response.contains(text), "{response}");
            Ok(())
        })
    };
    for project in ["pr-7", "pr-8", "secret"] {
        back.compose("app", &format!("-p {project} up --detach"))?;
    }
    for project in ["pr-7", "pr-8"] {
        let id = back
            .docker
            .run(&format!("exec {project}-web-1 busybox hostname"))?;
        expect(&format!("{project}.preview.example"), &id)?;
    }
    expect("pr-9.preview.example", "502")?;
    expect("secret.preview.example", "404")?;
    let format = "{{range.NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    let other = back
        .docker
        .run(&format!("inspect --format {format} pr-8-web-1"))?;
    let inside = back.docker.network_of("pr-7-web-1")?;
    ensure_fails(
        ping_within(&inside, other.parse()?, Duration::from_millis(300)),
        Failure::TimedOut,
    )
}

/// No label names the port, so Traefik takes the one that Docker's API shows.
pub fn traefik_finds_the_port() -> Result {
    let site = Site::new(1)?;
    let volumes = [&mount("traefik")?, "/run/docker.sock:/var/run/docker.sock"];
    let command =
        "traefik --providers.docker --entrypoints.web.address=:80 --global.checknewversion=false";
    let mut proxy = service(command, &volumes);
    proxy["ports"] = json!(["8080:80"]);
    let mut app = web_server(3000);
    app["expose"] = json!([3000]);
    app["labels"] = json!(["traefik.http.routers.app.rule=Host(`app.test`)"]);
    let file =
        json!({"services": {"proxy": proxy, "app": app}, "networks": {"default": network()}});
    site.write(PROJECT, "compose.yaml", &file.to_string())?;
    let host = &site.hosts[0];
    host.compose(PROJECT, "up --detach")?;
    expect_pages(&site, host, &site.hosts)?;
    host.compose(PROJECT, "up --detach --force-recreate app")?;
    expect_pages(&site, host, &site.hosts)
}

/// PostgreSQL looks up the name of a client's address, and then the addresses of that name. The
/// network of the database is neither the first nor the last one of the clients.
pub fn postgresql_admits_clients_by_name() -> Result {
    let site = Site::new(2)?;
    let programs = POSTGRES.trim_end_matches("/postgres");
    let rules = ["near", "far"].map(|name| format!("host all all shop-{name}-1.shop_data trust\n"));
    site.write(PROJECT, "pg_hba.conf", &rules.concat())?;
    let command = format!(
        "{programs}/initdb --no-sync -U postgres /tmp/data && exec {POSTGRES} -D /tmp/data -h '*' -k /tmp -c hba_file=/pg_hba.conf"
    );
    let mut db = service(&command, &["./pg_hba.conf:/pg_hba.conf:ro"]);
    db["user"] = "65534".into();
    db["tmpfs"] = "/tmp:mode=1777".into();
    db["networks"] = json!(["data"]);
    let mut client = service("sleep 9999", &[]);
    client["networks"] = json!(["api", "data", "web"]);
    let file = json!({
        "services": {"db": db, "near": client, "far": client, "stranger": client},
        "networks": {"api": network(), "data": network(), "web": network()},
    });
    site.write(PROJECT, "compose.yaml", &file.to_string())?;
    let [first, second] = &site.hosts[..] else {
        unreachable!()
    };
    // One client starts before the database, and one after it.
    second.compose(PROJECT, "up --detach far stranger")?;
    first.compose(PROJECT, "up --detach db")?;
    first.compose(PROJECT, "up --detach near")?;

    let list_databases = |host: &Host, name: &str| {
        let psql = format!("{programs}/psql --host db --username postgres --list");
        host.docker.run(&format!("exec shop-{name}-1 {psql}"))
    };
    for (host, name) in [(first, "near"), (second, "far")] {
        wait::until(wait::TIMEOUT, name, || list_databases(host, name))
            .with_context(|| logs(first, "db"))?;
    }
    ensure_fails_with(list_databases(second, "stranger"), "no pg_hba.conf entry")
}

/// A service that runs a command of the shell.
pub fn service(command: &str, volumes: &[&str]) -> Value {
    json!({
        "image": IMAGE,
        "command": ["/bin/sh", "-c", command],
        "stop_grace_period": "0s",
        "volumes": ([&SYSTEM[..], volumes].concat()),
    })
}

/// Serves its host name, which is the short id of its container.
pub fn web_server(port: u16) -> Value {
    let page = "busybox mkdir -p /www; busybox hostname >/www/index.html";
    service(
        &format!("{page}; exec busybox httpd -f -h /www -p {port}"),
        &[],
    )
}

/// The volume that puts a program on the `PATH` of a container.
fn mount(program: &str) -> Result<String> {
    let path = find::program(program).context("no such program")?;
    Ok(format!("{}:/bin/{program}:ro", path.display()))
}

pub fn network() -> Value {
    json!({"driver": "heddle", "ipam": {"driver": "heddle"}})
}

/// Waits until port 8080 of `front` has served the page of each host's service `app`.
fn expect_pages(site: &Site, front: &Host, upstreams: &[Host]) -> Result {
    let mut missing = BTreeSet::new();
    for host in upstreams {
        let id = host.compose(PROJECT, "ps --quiet app")?;
        missing.insert(id.get(..12).context("the id of a container")?.to_owned());
    }
    let served = wait::until(wait::TIMEOUT, "page of each upstream", || {
        let stream = site
            .router()
            .run(|| TcpStream::connect((front.addresses[0], 8080)))?;
        // nginx may have cached a deleted container's address, and waits a minute for it.
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        let response = http_request(stream, "GET / HTTP/1.1\r\nHost: app.test")?;
        missing.retain(|id| !response.contains(id));
        ensure!(missing.is_empty(), "{missing:?} are missing: {response}");
        Ok(())
    });
    served.with_context(|| logs(front, "proxy"))
}

fn logs(host: &Host, service: &str) -> String {
    let logs = host.compose(PROJECT, &format!("logs {service}"));
    logs.unwrap_or_else(|error| error.to_string())
}
