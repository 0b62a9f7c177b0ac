//! `kubectl heddle`: the real kubectl finds the plugin in `PATH`, on a machine that has no file of
//! a node.
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::panic::resume_unwind;
use std::thread;

use anyhow::{Context, ensure};
use flows::Listing;
use lab::kubernetes::API_SERVER_IP;
use lab::probe::http_request;
use lab::{Browser, Result, wait};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::fixture;
use crate::operator::{DIRECTORY, Operator, PRIVILEGED_PODS, contains};
use crate::shared_cluster::{NODES, SharedCluster, TIMEOUT, conf};

/// The first web pod is the client. A policy isolates the last one, which is on another node.
pub fn commands_run_on_the_right_nodes() -> Result {
    fixture::with(|cluster| {
        let operator = Operator::new(cluster)?;
        let pods = cluster.web_pods()?;
        let (client, server) = (&pods[0], &pods[2]);

        let statuses: Value = serde_json::from_str(&operator.expect("status --wait -o json", 0)?)?;
        let doctor = operator.command("doctor --verbose").output()?.stdout;
        for (node, ..) in NODES {
            ensure!(statuses[node]["node"] == node, "{statuses}");
            contains(&doctor, &format!("[{node}] ok   daemon"))?;
        }
        let status = operator.expect(&format!("status --node {}", server.ips[1]), 0)?;
        contains(&status, "node: n3 ")?;

        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "plugin"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 8080, "targetPort": 80}]},
        });
        let policy = closing_policy();
        operator.write("policy.json", &policy.to_string())?;
        let mut changed = policy.clone();
        changed["spec"]["ingress"] = json!([{}]);
        operator.write("changed.json", &format!("\u{feff}{changed:#}"))?;
        cluster.with_objects(&[service, policy], || {
            let refusal = "refused: no ingress rule of default/closed matches";
            let (from, to) = (client.ip, server.ip);
            wait::until(TIMEOUT, "refusal by the endpoint's node", || {
                let line = format!("policy trace pod/{} svc/plugin --port 8080", client.name);
                let answers = operator.expect(&line, 1)?;
                contains(&answers, "is the Service default/plugin")?;
                contains(&answers, &format!("[n3] {from} -> {to}: {refusal}"))
            })?;
            operator.wait_for_refusal(client, server, 80)?;
            for (option, file) in [("--delete", "policy.json"), ("-f", "changed.json")] {
                let line = format!("policy preview {option} {DIRECTORY}/{file}");
                let output = operator.command(&line).output()?;
                ensure!(output.stdout.contains("would be allowed"), "{output:?}");
            }
            let output = operator.command("policy suggest").output()?;
            ensure!(output.stdout.contains("namespace: default"), "{output:?}");
            stream_ends_with_its_client(&operator, &server.name)
        })?;

        let line = format!("trace {} default/{} -o json", client.name, server.name);
        // `check` queries the name servers of the node, and the lab does not have those of this
        // machine.
        let n2 = cluster.kubernetes.worker("n2").processes();
        n2.sh("mv /etc/resolv.conf /etc/resolv.saved; touch /etc/resolv.conf")?;
        let [trace, check, doctor] = thread::scope(|scope| {
            [
                &line,
                "check --node n2",
                "doctor --verbose --privileged --node n3",
            ]
            .map(|line| {
                let mut command = operator.command(line);
                scope.spawn(move || command.output())
            })
            .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
        });
        n2.sh("mv /etc/resolv.saved /etc/resolv.conf")?;
        let (trace, check, doctor) = (trace?, check?, doctor?);
        ensure!(trace.status.success(), "{trace:?}");
        contains(&trace.stdout, &format!("\"src\": \"{}\"", client.ip))?;
        ensure!(check.stdout.contains("ok  pod  -> n3"), "{check:?}");
        ensure!(!check.stdout.contains("DNS"), "{check:?}");
        ensure!(doctor.stdout.contains("ok   pods"), "{doctor:?}");
        operator.expect_no_privileged_pod()
    })
}

pub fn remaining_commands_and_output_formats_work() -> Result {
    fixture::with(|cluster| {
        let operator = Operator::new(cluster)?;
        contains(&operator.expect("version", 0)?, " on n1, n2, n3")?;
        contains(
            &operator.expect("version --client --context none -o json", 0)?,
            "\"plugin\"",
        )?;
        contains(&operator.expect("events", 0)?, "[n3] ")?;
        contains(&operator.expect("status --node node/n2", 0)?, "node: n2 ")?;
        let archive = operator.expect(&format!("report {DIRECTORY} --node ds/web"), 0)?;
        contains(
            &cluster
                .kubectl()
                .script(&format!("tar -tf {archive}"))
                .ok()?,
            "/cluster.json",
        )?;
        operator.expect("policy trace deploy/web ds/web", 65)?;

        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "forms"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
        cluster.with_objects(&[service, closing_policy()], || {
            let pods = cluster.web_pods()?;
            operator.wait_for_refusal(&pods[0], &pods[2], 80)?;
            wait::until(TIMEOUT, "the policy in the trace", || {
                contains(
                    &operator.expect("trace ds/web svc/forms:80", 1)?,
                    "refused by ingress default/closed",
                )
            })?;
            for (line, part) in [
                ("flows -A ds/web", "refused"),
                ("status", "[n1] "),
                ("doctor", "[n1] "),
            ] {
                let command = format!("stty rows 25 cols 70; NO_COLOR=1 kubectl heddle {line}");
                let script = format!("PATH={DIRECTORY}:$PATH script -qc '{command}' /dev/null");
                let text = cluster.kubectl().script(&script).output()?.stdout;
                ensure!(
                    text.contains(part) && text.lines().all(|line| line.chars().count() <= 70),
                    "{text}"
                );
            }
            Ok(())
        })
    })
}

/// The plugin finds the daemons, however they were installed, and these accept each other.
pub fn expect_reports_of_all_nodes(cluster: &SharedCluster) -> Result {
    let operator = Operator::new(cluster)?;
    wait::until(TIMEOUT, "flows of all nodes", || {
        let listing: Listing = serde_json::from_str(&operator.expect("flows -o json", 0)?)?;
        ensure!(listing.nodes.len() == NODES.len(), "{:?}", listing.nodes);
        Ok(())
    })
}

fn closing_policy() -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "closed"},
        "spec": {"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Ingress"]},
    })
}

/// The container runtime does not end a command whose client has left.
fn stream_ends_with_its_client(operator: &Operator, pod: &str) -> Result {
    let plugin = operator.start("flows --follow --node n3")?;
    wait::until(TIMEOUT, "flows", || contains(&plugin.log()?, pod))?;
    let node = operator.cluster.kubernetes.worker("n3").processes();
    let is_running = || {
        node.sh("grep -qs -e '--follo[w]' /proc/[0-9]*/cmdline")
            .is_ok()
    };
    ensure!(is_running(), "there is no command on the node");
    drop(plugin);
    wait::until(TIMEOUT, "end of the command", || {
        ensure!(!is_running(), "it still runs");
        Ok(())
    })
}

/// The page is that of n2, which has neither end of the connection.
pub fn map_in_a_browser_shows_the_refusing_policy() -> Result {
    fixture::with(|cluster| {
        let operator = Operator::new(cluster)?;
        let pods = cluster.web_pods()?;
        cluster.with_objects(&[closing_policy()], || {
            operator.wait_for_refusal(&pods[0], &pods[2], 4711)?;
            let (_plugin, address, secret) = operator.start_ui("--node n2")?;
            let url = format!("http://{address}/{secret}/#map");
            let mut browser = Browser::open(operator.node, &url)?;
            browser.click("#map-refused")?;
            browser.click("#map-diagram [aria-label*='refused'][aria-label*='4711/TCP']")?;
            browser.wait_for_texts("map-detail", &["NetworkPolicy default/closed", "app: web"])?;
            browser.screenshot("map-kubectl")
        })
    })
}

pub fn access_needs_only_a_kubeconfig_and_the_documented_roles() -> Result {
    fixture::with(|cluster| {
        let operator = Operator::new(cluster)?;
        through_a_proxy_with_a_credential_plugin(&operator)?;
        let kubectl = cluster.kubectl();
        let roles = conf("kubectl-roles.yaml");
        kubectl.run(&format!("apply -f {}", roles.display()))?;
        let result = with_each_role(&operator);
        kubectl.run(&format!("delete -f {}", roles.display()))?;
        kubectl.run("-n heddle delete --ignore-not-found rolebinding/operator rolebinding/privileged clusterrolebinding/lookup")?;
        result
    })
}

fn through_a_proxy_with_a_credential_plugin(operator: &Operator) -> Result {
    let listener = operator.node.run(|| TcpListener::bind("127.0.0.1:0"))?;
    let proxy = listener.local_addr()?;
    let api = "client.authentication.k8s.io/v1";
    let credential =
        json!({"apiVersion": api, "kind": "ExecCredential", "status": {"token": "token-of-admin"}});
    let exec = json!({"apiVersion": api, "command": "echo", "args": [credential.to_string()], "interactiveMode": "Never"});
    let cluster = json!({
        "server": "https://kubernetes.default.svc", "proxy-url": format!("http://{proxy}"),
        "certificate-authority": "/etc/kubernetes/ca.crt",
    });
    let kubeconfig = json!({
        "clusters": [{"name": "far", "cluster": cluster}],
        "users": [{"name": "far", "user": {"exec": exec}}],
        "contexts": [{"name": "far", "context": {"cluster": "far", "user": "far", "namespace": "heddle"}}],
    });
    operator.write("far", &kubeconfig.to_string())?;
    let daemons = operator.cluster.kubectl();
    let daemons = daemons.list("pods -n heddle --field-selector spec.nodeName=n2")?;
    let name = daemons[0]["metadata"]["name"].as_str().context("name")?;
    let mut command = operator.command(&format!("status --context far --node pod/{name}"));
    let list = format!("/etc/kubernetes/admin.kubeconfig:{DIRECTORY}/missing:{DIRECTORY}/far");
    command.env("KUBECONFIG", list);
    let server = operator.node.spawn(move || serve_proxy(&listener));
    let output = command.output();
    operator.node.run(|| TcpStream::connect(proxy))?;
    server.join().unwrap_or_else(|panic| resume_unwind(panic))?;
    let output = output?;
    ensure!(output.stdout.contains("node: n2 "), "{output:?}");
    Ok(())
}

/// Connects each client to the API server, until one sends nothing.
fn serve_proxy(listener: &TcpListener) -> Result {
    loop {
        let (mut client, _) = listener.accept()?;
        let lines = BufReader::new(&client).lines().map_while(io::Result::ok);
        if lines.take_while(|line| !line.is_empty()).count() == 0 {
            return Ok(());
        }
        let server = TcpStream::connect((API_SERVER_IP, 6443))?;
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
            thread::spawn(move || {
                io::copy(&mut from, &mut to).ok();
                to.shutdown(Shutdown::Both).ok();
            });
        }
    }
}

fn with_each_role(operator: &Operator) -> Result {
    let kubectl = operator.cluster.kubectl();
    let bind = |binding: &str| kubectl.run(&format!("-n heddle create {binding} --user alice"));
    // The API server applies a new binding after a moment.
    let refused = |line: &str, right: &str| {
        wait::until(TIMEOUT, right, || {
            let output = operator.command(&format!("{line} --as alice")).output()?;
            ensure!(output.status.code() == Some(69), "{output:?}");
            contains(&output.stderr, &format!("\"alice\" cannot {right}"))
        })
    };
    let trace = "trace svc/kubernetes 192.0.2.1";
    refused("status", "list resource \"pods\"")?;
    bind("rolebinding operator --role heddle-operator")?;
    refused(trace, "get resource \"services\"")?;
    refused("check", "create resource \"pods\"")?;
    status_page(operator)?;
    bind("clusterrolebinding lookup --clusterrole heddle-operator-lookup")?;
    bind("rolebinding privileged --role heddle-operator-privileged")?;
    // The command can end before the signal arrives.
    wait::until(TIMEOUT, "interrupted command", || {
        let mut plugin = operator.start("trace node svc/kubernetes --node n1 --as alice")?;
        while plugin.is_running() && kubectl.list(PRIVILEGED_PODS)?.is_empty() {}
        plugin.signal(Signal::SIGINT).ok();
        let code = plugin.wait().and_then(|status| status.code());
        ensure!(code == Some(130), "{code:?}: {}", plugin.log()?);
        Ok(())
    })?;
    operator.expect_no_privileged_pod()
}

fn status_page(operator: &Operator) -> Result {
    let (_plugin, address, secret) = operator.start_ui("--node n2 --as alice")?;
    for (request, host, expected) in [
        (format!("GET /{secret}/"), &*address, "<html"),
        (format!("GET /{secret}/status"), &address, "\"node\":\"n2\""),
        (format!("GET /{secret}/cluster/map"), &address, "200 OK"),
        ("GET /status".into(), &address, "404 Not Found"),
        (format!("POST /{secret}/status"), &address, "405 Method"),
        (
            format!("GET /{secret}/status"),
            "example.com",
            "403 Forbidden",
        ),
    ] {
        let stream = operator.node.run(|| TcpStream::connect(&address))?;
        let head = format!("{request} HTTP/1.1\r\nHost: {host}");
        contains(&http_request(stream, &head)?, expected)?;
    }
    Ok(())
}
