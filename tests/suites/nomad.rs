//! Nomad on two nodes in different subnets, with a job in the daemon's network and one in Nomad's
//! own mode `bridge`.
pub mod agent;
mod pod_names;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, NEEDS, gossip_config};
use lab::{Case, Command, Need, Result, cases, wait};
use serde_json::Value;

use agent::{Agent, SERVER};

const CLIENT: &str = "192.0.2.13";
/// Name, network mode and host port.
const JOBS: [(&str, &str, u16); 2] = [("shop", "cni/heddle", 8081), ("local", "bridge", 8082)];

pub fn cases() -> Vec<Case> {
    let programs = [
        "nomad", "busybox", "curl", "ip", "iptables", "nft", "nsenter", "unshare",
    ];
    cases![
        NEEDS;
        allocations_are_connected_from_start_to_stop: programs.map(Need::Program),
        pod_names::names_of_podman_and_nomad_are_used,
        pod_names::own_namespace_is_searched_first,
    ]
}

fn allocations_are_connected_from_start_to_stop() -> Result {
    let settings = "names = true\nprefer_ipv4 = true";
    let mut cluster = Cluster::new(&gossip_config(&[SERVER], settings))?;
    cluster.start()?;
    cluster.ready()?;
    let (near, far) = (&cluster.members[0].node, &cluster.members[2].node);
    let server = Agent::start(near, SERVER)?;
    server.wait_for_log("node registration complete")?;
    let mut client = Agent::start(far, CLIENT)?;
    client.wait_for_log("node registration complete")?;
    for (name, mode, port) in JOBS {
        server
            .nomad("job run -detach -")
            .stdin(job(name, mode, port))
            .ok()?;
    }
    for (_, _, port) in JOBS {
        for (address, name) in [(SERVER, "n1"), (CLIENT, "n3")] {
            let host_port = format!("{address}:{port}");
            expect_answer(|| cluster.members[1].node.command("curl"), &host_port, name)?;
        }
    }

    let (own, other) = (allocation(&server)?, allocation(&client)?);
    let address = |pod: &Value| {
        pod["addresses"][0]
            .as_str()
            .map(str::to_owned)
            .context("no address")
    };
    let in_allocation = |program| {
        let mut command = server.command("nsenter");
        let id = own["container"].as_str().unwrap_or_default();
        command.arg(format!("--net=/run/netns/{id}")).arg(program);
        command
    };
    let curl_in_allocation = || in_allocation("curl");
    for target in ["127.0.0.1", "[::1]", &address(&own)?] {
        expect_answer(curl_in_allocation, target, "n1")?;
    }
    expect_answer(curl_in_allocation, &address(&other)?, "n3")?;
    ensure!(own["name"] == "default/shop.web", "{own}");
    let shown = in_allocation("ip").arg("address").ok()?;
    ensure!(shown.contains("deprecated"), "{shown}");
    // Tasks of the driver `raw_exec` have the resolv.conf of the host.
    let route = in_allocation("ip")
        .args(["route", "show", "default"])
        .ok()?;
    let gateway = route.split(' ').nth(2).context("no gateway")?;
    for name in ["shop.heddle.internal", "web.shop.default.heddle.internal"] {
        wait::until(wait::TIMEOUT, name, || {
            let query = ["nslookup", "-type=a", name, gateway];
            let answer = in_allocation("busybox").args(query).ok()?;
            for pod in [&own, &other] {
                ensure!(answer.contains(&address(pod)?), "{answer}");
            }
            Ok(())
        })?;
    }
    let trace = heddle(&server, &format!("trace shop {}", address(&other)?)).output()?;
    ensure!(trace.stdout.contains(&address(&own)?), "{trace:?}");

    client.restart()?;
    expect_answer(curl_in_allocation, &address(&other)?, "n3")?;
    ensure!(allocation(&client)? == other, "the allocation was replaced");

    for (name, ..) in JOBS {
        server
            .nomad(&format!("job stop -purge -detach {name}"))
            .ok()?;
    }
    wait::until(wait::TIMEOUT, "the removal of the allocations", || {
        for (node, agent) in [(near, &server), (far, &client)] {
            let state = sh(
                node.space(),
                "find /var/lib/cni/networks -type f -name '*.*.*.*'; ip link; nft list ruleset",
            )?;
            let traces = ["/var/lib/cni", ": veth", " 8081 ", " 8082 "];
            ensure!(
                !traces.iter().any(|trace| state.contains(trace)),
                "{state}{}",
                agent.log()
            );
        }
        Ok(())
    })
}

/// A web server on each node, which answers with the name of the node.
fn job(name: &str, mode: &str, port: u16) -> String {
    format!(
        r#"
job "{name}" {{
  type = "system"
  group "web" {{
    network {{
      mode = "{mode}"
      port "http" {{
        static = {port}
        to     = 80
      }}
    }}
    task "httpd" {{
      driver = "raw_exec"
      config {{
        command = "/bin/sh"
        args    = ["-c", "echo ${{node.unique.name}} >local/index.html; exec busybox httpd -f -h local"]
      }}
      resources {{
        cpu    = 20
        memory = 32
      }}
    }}
  }}
}}
"#
    )
}

fn expect_answer(curl: impl Fn() -> Command, target: &str, node: &str) -> Result {
    wait::until(wait::TIMEOUT, &format!("an answer of {target}"), || {
        let options = ["--fail", "--silent", "--noproxy", "*", "--max-time", "5"];
        let answer = curl().args(options).arg(format!("http://{target}/")).ok()?;
        ensure!(answer.trim() == node, "the answer is {answer:?}");
        Ok(())
    })
}

/// The entry in `heddle pods` of the only allocation in the daemon's network.
fn allocation(agent: &Agent) -> Result<Value> {
    let pods: Vec<Value> = serde_json::from_str(&heddle(agent, "pods --json").ok()?)?;
    ensure!(pods.len() == 1, "{pods:?}");
    Ok(pods[0].clone())
}

fn heddle(agent: &Agent, words: &str) -> Command {
    let mut command = agent.command("/opt/cni/heddle");
    command.args(words.split(' '));
    command
}
