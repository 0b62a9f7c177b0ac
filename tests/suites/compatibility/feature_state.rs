//! Today's programs open the files of the features that `usage` has used. Neither the second node
//! nor the API server runs.
use std::fs;
use std::io::Read;
use std::net::{SocketAddr, TcpListener, TcpStream};

use anyhow::{Context, ensure};
use lab::inspect::{addresses, sh};
use lab::overlay::Member;
use lab::{Result, wait};
use serde_json::Value;

use super::release::{BOOT_ID, Release, output_file};
use super::state::{contains, start_from_files, wait_for_knowledge};
use super::testbed::{CONFIG, KUBECONFIG, TIMEOUT, Testbed, WITH_FLOW_HISTORY, json_of};
use super::usage::{BGP_ADDRESS, LAYER2_ADDRESS, wait_for_output};
use crate::bgp::router::ASN;

/// The names beside the leases, those that commands have added and removed, and those of the peer.
pub fn names_are_loaded() -> Result {
    Release::each_with("names", |release| {
        let testbed = start_in_the_same_boot("names", release)?;
        expect_recorded(&testbed, release, "names", "names", |names| {
            let names = names.as_array_mut().into_iter().flatten();
            // The peer is down.
            names
                .filter(|name| name["node"] == "n2")
                .for_each(|name| name["state"] = Value::Null);
        })
    })
}

/// The networks beside the leases, and those of the peer's containers.
pub fn networks_are_loaded() -> Result {
    Release::each_with("networks", |release| {
        let testbed = start_in_the_same_boot("networks", release)?;
        expect_recorded(&testbed, release, "networks", "networks", |_| {})
    })
}

/// The recorded text of the token is accepted, and has its remaining uses.
pub fn tokens_admit_a_node() -> Result {
    Release::each_with("names", |release| {
        let testbed = start_from_files("names", release)?;
        expect_recorded(&testbed, release, "names", "token list", |tokens| {
            tokens[0]["expires_in_s"] = Value::Null;
        })?;
        let new = Member::new(&testbed.fabric, "n3", 1, 13, "")?;
        new.node.run(|| fs::remove_dir_all("/etc/heddle"))?;
        let token = release.text("names/token.txt")?;
        new.heddle(&format!("join --no-install --node-name n3 {token}"))
            .ok()?;
        let tokens = json_of(&testbed.first, "token list")?;
        ensure!(tokens[0]["uses_left"] == 1, "{tokens}");
        Ok(())
    })
}

/// The configuration file has the former electors and the former key.
pub fn changed_electors_and_keys_are_loaded() -> Result {
    Release::each_with("names", |release| {
        let testbed = start_from_files("names", release)?;
        expect_recorded(&testbed, release, "names", "electors", |list| {
            // The peer is down.
            list["electors"][1]["up"] = Value::Null;
        })?;
        let key = testbed.first.heddle("gossip-key show").ok()?;
        ensure!(key == release.text("names/gossip-key.txt")?, "{key}");
        Ok(())
    })
}

/// Without `node_name`, the name in `node.json` applies instead of the host name.
pub fn node_keeps_its_name() -> Result {
    Release::each_with("names", |release| {
        let mut testbed = Testbed::restored("names", release)?;
        sh(
            testbed.first.node.space(),
            &format!("sed -i /^node_name/d {CONFIG}"),
        )?;
        testbed.first.start()?;
        wait_for_knowledge(&testbed, release, "names")?;
        let status = testbed.first.status()?;
        ensure!(status["node"] == "n1", "{status:#}");
        Ok(())
    })
}

/// Allowed and refused flows, with their pods, policies, networks and domain names.
pub fn flows_are_loaded() -> Result {
    for setup in WITH_FLOW_HISTORY {
        Release::each_with(setup, |release| {
            let testbed = start_from_files(setup, release)?;
            expect_recorded(&testbed, release, setup, "flows", |listing| {
                // The report has a later end, and a gap for the time without a daemon.
                for key in ["until", "gaps"] {
                    listing["nodes"][0][key] = Value::Null;
                }
            })
        })
        .context(setup)?;
    }
    Ok(())
}

pub fn services_and_their_owners_are_loaded() -> Result {
    Release::each_with("services", |release| {
        let testbed = start_from_files("services", release)?;
        expect_recorded(&testbed, release, "services", "services", |services| {
            // The router does not run.
            for service in services.as_array_mut().into_iter().flatten() {
                let addresses = service["external_addresses"].as_array_mut();
                for address in addresses.into_iter().flatten() {
                    address["bgp_peers"] = Value::Null;
                }
            }
        })
    })
}

pub fn addresses_of_load_balancers_are_announced() -> Result {
    Release::each_with("services", |release| {
        let mut testbed = start_from_files("services", release)?;
        testbed.start_router()?;
        wait_for_output(&testbed.first, "bgp", BGP_ADDRESS)?;
        wait::until(TIMEOUT, "address on the uplink", || {
            let found = addresses(testbed.first.node.space(), "eth0")?;
            ensure!(found.contains(&format!("{LAYER2_ADDRESS}/32")), "{found:?}");
            Ok(())
        })
    })
}

/// The daemon opens a session with a router that only `bgp.json` names, in order to end it.
pub fn former_bgp_peers_are_contacted() -> Result {
    Release::each_with("services", |release| {
        let mut testbed = Testbed::restored("services", release)?;
        let script = format!(
            r#"sed -i '/^bgp/s/"192.0.1.1"/"192.0.1.2"/' {CONFIG}; grep -F 192.0.1.2\" {CONFIG}"#
        );
        sh(testbed.first.node.space(), &script)?;
        let mut stream = start_and_accept(&mut testbed, "192.0.1.1:179")?;
        // The header, and the version and the AS number of an OPEN message (RFC 4271, section 4.2).
        let mut open = [0; 22];
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.read_exact(&mut open)?;
        let asn = u16::from_be_bytes([open[20], open[21]]);
        ensure!(u32::from(asn) == ASN, "{open:?}");
        Ok(())
    })
}

/// The server in the kubeconfig does not answer, and only `api-servers.json` has the other address.
pub fn api_servers_are_contacted() -> Result {
    Release::each_with("api-servers.json", |release| {
        let mut testbed = Testbed::restored("services", release)?;
        let text = release.text("api-servers.json")?;
        let [server]: [SocketAddr; 1] = serde_json::from_str(&text)?;
        let node = &testbed.first.node;
        node.run(|| fs::write("/var/lib/heddle/api-servers.json", text))?;
        sh(
            node.space(),
            &format!("sed -i s/http:/https:/ {KUBECONFIG}"),
        )?;
        let script = format!("ip address add {}/32 dev sw1", server.ip());
        sh(testbed.fabric.space(), &script)?;
        start_and_accept(&mut testbed, &server.to_string()).map(drop)
    })
}

pub fn discovered_cluster_cidrs_are_loaded() -> Result {
    Release::each_with("services", |release| {
        let testbed = Testbed::restored("services", release)?;
        let config: toml::Table = testbed.first.heddle("config check").ok()?.parse()?;
        let stored = release.json("services/var/lib/heddle/cluster-cidrs.json")?;
        let ranges = serde_json::to_value(&config["cluster_cidrs"])?;
        ensure!(ranges == stored, "{ranges} instead of {stored}");
        Ok(())
    })
}

/// Starts the first node with the id of the running boot in its files, because the names and
/// networks of containers end with a reboot.
fn start_in_the_same_boot(setup: &'static str, release: &Release) -> Result<Testbed> {
    let mut testbed = Testbed::restored(setup, release)?;
    let recorded = release.text(&format!("{setup}/boot-id.txt"))?;
    let running = fs::read_to_string(BOOT_ID)?;
    let script = format!(
        "find /var/lib/cni /var/lib/heddle -type f -exec sed -i s/{}/{}/g {{}} +",
        recorded.trim(),
        running.trim()
    );
    sh(testbed.first.node.space(), &script)?;
    testbed.first.start()?;
    Ok(testbed)
}

/// Waits until a command shows what it showed in the release. `ignore` sets the fields to null that
/// may differ.
fn expect_recorded(
    testbed: &Testbed,
    release: &Release,
    setup: &str,
    command: &str,
    ignore: fn(&mut Value),
) -> Result {
    let mut recorded = release.json(&format!("{setup}/{}", output_file(command)))?;
    ignore(&mut recorded);
    wait::until(TIMEOUT, &format!("recorded output of `{command}`"), || {
        let today = json_of(&testbed.first, command)?;
        ensure!(contains(&today, &recorded), "{today:#}");
        Ok(())
    })
    .with_context(|| testbed.first.log())
}

/// Starts the daemon, and waits until it connects to this address of the router.
fn start_and_accept(testbed: &mut Testbed, address: &str) -> Result<TcpStream> {
    let listener = testbed.fabric.space().run(|| TcpListener::bind(address))?;
    listener.set_nonblocking(true)?;
    testbed.first.start()?;
    wait::until(TIMEOUT, "connection", || Ok(listener.accept()?.0))
        .with_context(|| testbed.first.log())
}
