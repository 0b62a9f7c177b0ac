//! `podman run --dns`, and `dns_servers` in containers.conf.

use std::net::{IpAddr, Ipv4Addr};

use lab::Result;
use lab::failure::ensure_fails_with;
use lab::inspect::sh;
use lab::podman::IMAGE;
use lab::probe::dns::{Client, Server};

use super::{cluster_with_podman, free_addresses};
use crate::dns::testbed::wait_for_answer;

/// The container is created and started by separate commands, so `--dns` is not on the command line
/// of the podman process that starts it.
pub fn chosen_server_answers_for_other_names() -> Result {
    const NAME: &str = "wiki.corp.test.";
    const ANSWER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 80);
    let (cluster, podman) = cluster_with_podman()?;
    let _server = Server::start(cluster.fabric.space(), "192.0.2.1", ANSWER)?;
    let [fixed, _] = free_addresses(&cluster.members[0])?;
    let run = |words: &str| podman.run(&Vec::from_iter(words.split_whitespace()));
    let clients_with = |options: &str| -> Result<Vec<Client>> {
        run("rm --force --ignore --time 0 app")?;
        run(&format!(
            "create --name app --network heddle --ip {fixed} {options} {IMAGE}"
        ))?;
        run("start app")?;
        let (servers, inside) = (
            run("exec app cat /etc/resolv.conf")?,
            podman.network_of("app")?,
        );
        let addresses = servers.split_whitespace().flat_map(str::parse::<IpAddr>);
        let clients = addresses
            .map(|it| Client::new(&inside, it))
            .collect::<Result<Vec<_>>>()?;
        wait_for_answer(&clients[0], "app.heddle.internal.", fixed)?;
        Ok(clients)
    };
    assert_eq!(clients_with("--dns 192.0.2.1")?[0].resolve(NAME)?, [ANSWER]);

    // A C library goes on to the next server after a refusal.
    let clients = clients_with("--dns 127.0.0.1 --dns 192.0.2.1")?;
    ensure_fails_with(clients[0].resolve(NAME), "Refused")?;
    assert_eq!(clients[2].resolve(NAME)?, [ANSWER]);

    let gateway = sh(
        cluster.members[0].node.space(),
        "ip -4 -o address show cbr0 | grep -o 'inet [0-9.]*' | cut -c6-",
    )?;
    let gateway = gateway.trim();
    let clients = clients_with(&format!("--dns 192.0.2.1 --dns {gateway}"))?;
    assert_eq!(clients[0].resolve(NAME)?, [ANSWER]);
    run("rm --force --time 0 app")?;
    run(&format!(
        "run --detach --name app --network heddle --dns 127.0.0.1 --dns {gateway} {IMAGE}"
    ))?;
    let listed = run("exec app cat /etc/resolv.conf")?;
    let expected = format!("nameserver 127.0.0.1\nnameserver {gateway}");
    assert!(listed.trim().ends_with(&expected), "{listed}");
    assert_eq!(listed.matches("nameserver").count(), 2, "{listed}");

    let setting = r#"sed -i '/\[containers\]/a dns_servers = ["192.0.2.1"]' /run/containers.conf"#;
    sh(cluster.members[0].node.space(), setting)?;
    assert_eq!(clients_with("")?[0].resolve(NAME)?, [ANSWER]);

    // The gateway stands for the host's servers, which answer if the first server is down.
    let of_host = "rm -f /etc/resolv.conf; echo nameserver 192.0.2.1 >/etc/resolv.conf";
    sh(cluster.members[0].node.space(), of_host)?;
    let clients = clients_with(&format!("--dns 192.0.2.99 --dns {gateway}"))?;
    wait_for_answer(&clients[0], NAME, ANSWER)?;
    run("rm --force --time 0 app").map(drop)
}
