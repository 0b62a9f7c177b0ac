//! Two nodes with one of the membership sources. Recordings are those of the first node.
use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::ensure;
use lab::etcd::Store;
use lab::inspect::sh;
use lab::kubernetes::{FakeApiServer, FakeObjects, node};
use lab::overlay::{GOSSIP_KEY, Member, Placed};
use lab::{Fabric, Result, wait};
use netlink::Mac;
use node_api::names::vtep_mac;
use node_api::state_files::OBSOLETE;
use serde_json::{Value, json};

use super::release::Release;
use super::usage;
use super::usage::CONTESTED_ADDRESS;
use crate::bgp::router::{ASN, Bird, ROUTER_ASN};
use lab::releases::Programs;

/// For all states that the cases wait for.
pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const SETUPS: [&str; 9] = [
    "gossip",
    "kubernetes",
    "policy",
    "etcd",
    "names",
    "services",
    "networks",
    "domains",
    "egress",
];
/// The setups that store flows.
pub const WITH_FLOW_HISTORY: [&str; 4] = ["names", "services", "networks", "domains"];
/// The value of `http`.
pub const HTTP: &str = "127.0.0.1:9946";
pub const CONFIG: &str = "/etc/heddle/heddle.toml";
pub const KUBECONFIG: &str = "/etc/heddle/kubeconfig";
const API_SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 1, 1)), 8000);

pub struct Testbed {
    pub first: Member,
    pub second: Member,
    pub etcd: Option<Store>,
    setup: &'static str,
    objects: FakeObjects,
    api_server: Option<FakeApiServer>,
    router: Option<Bird>,
    pub fabric: Fabric,
}

impl Testbed {
    /// Nothing runs yet. `setup` is one of [`SETUPS`].
    pub fn new(setup: &'static str, programs: &Programs) -> Result<Self> {
        let kubernetes = "membership = \"kubernetes\"\nkubeconfig = \"/etc/heddle/kubeconfig\"";
        let gossip = format!("electors = [\"192.0.1.11\"]\nkeys = [\"{GOSSIP_KEY}\"]");
        let keys = match setup {
            "gossip" => gossip,
            "names" | "networks" => format!("{gossip}\nnames = true\nflow_history = true"),
            "services" => format!("{kubernetes}\n{}", usage::services_config()),
            "kubernetes" => {
                format!("{kubernetes}\nnetwork_policy = false\ningress_policy = \"same-bridge\"")
            }
            "policy" => format!("{kubernetes}\nnetwork_policy = true"),
            "domains" => format!("{kubernetes}\nnetwork_policy = true\nflow_history = true"),
            "egress" => format!("{kubernetes}\n{}", usage::egress_config()),
            _ => "membership = \"etcd\"\netcd_endpoints = [\"http://192.0.1.31:2379\"]".to_owned(),
        };
        // Egress addresses require direct routes.
        let routing = if setup == "egress" { "auto" } else { "vxlan" };
        let config = format!("{keys}\nrouting = \"{routing}\"\nhttp = \"{HTTP}\"");
        let fabric = Fabric::new()?;
        fabric.switch(1)?;
        let member = |name, host| -> Result<Member> {
            let member = Member::new(&fabric, name, 1, host, &config)?;
            programs.install(&member)?;
            if keys.contains("kubeconfig") {
                let kubeconfig = FakeApiServer::kubeconfig(API_SERVER);
                let write = || fs::write(KUBECONFIG, kubeconfig);
                member.node.run(write)?;
            }
            if setup == "services" {
                // The daemons discover the ranges.
                sh(
                    member.node.space(),
                    &format!("sed -i /^cluster_cidrs/d {CONFIG}"),
                )?;
            }
            Ok(member)
        };
        Ok(Self {
            first: member("n1", 11)?,
            second: member("n2", 12)?,
            etcd: None,
            setup,
            objects: FakeObjects::default(),
            api_server: None,
            router: None,
            fabric,
        })
    }

    /// Today's programs, and the files of a release on the first node. Nothing runs yet.
    pub fn restored(setup: &'static str, release: &Release) -> Result<Self> {
        Self::restored_from(setup, release, setup)
    }

    /// The same with the files in another folder of the recording.
    pub fn restored_from(setup: &'static str, release: &Release, folder: &str) -> Result<Self> {
        let testbed = Self::new(setup, &Programs::current()?)?;
        release.restore(folder, &testbed.first.node)?;
        if setup == "services" {
            // Set `external_ip_ranges`, as the changelog tells clusters that use `externalIPs` to
            // do.
            let script = format!(
                "cd /etc/heddle; grep -q ^external_ip_ranges heddle.toml || \
                 sed -i '1i external_ip_ranges = [\"{CONTESTED_ADDRESS}/32\"]' heddle.toml"
            );
            sh(testbed.first.node.space(), &script)?;
        }
        if setup == "kubernetes" {
            // The changelog's step for nodes with `ingress_policy`.
            let script = "cd /etc/heddle; grep -q ^network_policy heddle.toml || \
                 sed -i '1i network_policy = false' heddle.toml";
            sh(testbed.first.node.space(), script)?;
        }
        let state_dir = release.path(folder).join("var/lib/heddle");
        if OBSOLETE.iter().any(|file| file.path(&state_dir).exists()) {
            testbed.supply_journals()?;
        }
        Ok(testbed)
    }

    /// Copies the previous release's journals into the state directory, to stand in for the API
    /// server's answers. Older releases cached the same objects in other files, which the daemon
    /// ignores.
    fn supply_journals(&self) -> Result {
        let recorded = Release::previous().path(self.setup).join("var/lib/heddle");
        let script = format!(
            "find '{}' -name '*.jsonl' -exec cp -t /var/lib/heddle {{}} +",
            recorded.display()
        );
        sh(self.first.node.space(), &script).map(drop)
    }

    /// Starts the membership source and both daemons, adds a pod to the first node, and uses the
    /// features of the setup.
    pub fn start(&mut self) -> Result<Placed> {
        self.start_source()?;
        self.first.start()?;
        self.second.start()?;
        self.first.wait_ready(1)?;
        self.second.wait_ready(1)?;
        let mut pod = json!({
            "metadata": {
                "name": "web", "namespace": "default", "uid": "web", "labels": {"app": "web"},
                "creationTimestamp": "2026-01-01T00:00:00Z",
            },
            "spec": {"nodeName": "n1", "containers": [{"ports": [{"name": "http", "containerPort": 80}]}]},
            "status": {"phase": "Pending"},
        });
        self.objects.set("pods", pod.clone());
        let args = match self.setup {
            "names" | "networks" => "IgnoreUnknown=1;K8S_POD_NAME=web",
            _ => "IgnoreUnknown=1;K8S_POD_UID=web",
        };
        let placed = self.first.add_pod_with_args("web", args)?;
        let ips: Vec<_> = placed
            .addresses
            .iter()
            .map(|ip| json!({"ip": ip}))
            .collect();
        pod["status"] = json!({"phase": "Running", "podIPs": ips});
        self.objects.set("pods", pod);
        match self.setup {
            "names" => usage::use_names(&self.first, &self.second, &placed)?,
            "networks" => usage::use_networks(&self.first, &self.second, &placed)?,
            "domains" => usage::use_domains(&self.first, self.fabric.space(), &placed)?,
            "egress" => usage::use_egress(&self.first, &self.objects)?,
            "services" => {
                self.start_router()?;
                usage::use_services(&self.first, &self.objects, &placed)?;
            }
            _ => {}
        }
        Ok(placed)
    }

    pub fn start_source(&mut self) -> Result {
        match self.setup {
            "gossip" | "names" | "networks" => {}
            "etcd" => self.etcd = Some(Store::new(&self.fabric, 1, None)?),
            _ => self.api_server = Some(self.start_api_server()?),
        }
        Ok(())
    }

    /// Starts the BGP peer of the first node.
    pub fn start_router(&mut self) -> Result {
        let config = format!(
            "log stderr all; router id 192.0.1.1; protocol device {{}}\n\
             protocol bgp n1 {{ local as {ROUTER_ASN}; neighbor 192.0.1.11 as {ASN}; graceful restart on;\n\
             connect delay time 1; error wait time 1, 2; ipv4 {{ import all; export none; }}; ipv6 {{ import all; export none; }}; }}"
        );
        self.router = Some(Bird::with(self.fabric.space(), &config)?);
        Ok(())
    }

    fn start_api_server(&self) -> Result<FakeApiServer> {
        let namespace = json!({"metadata": {"name": "default", "labels": {"team": "a"}}});
        self.objects.set("namespaces", namespace);
        let peers = json!([
            {"podSelector": {"matchLabels": {"app": "web"}}, "namespaceSelector": {"matchLabels": {"team": "a"}}},
            {"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.128/25"]}},
        ]);
        let policy = json!({
            "metadata": {"name": "web", "namespace": "default"},
            "spec": {
                "podSelector": {"matchExpressions": [{"key": "app", "operator": "In", "values": ["web"]}]},
                "policyTypes": ["Ingress", "Egress"],
                "ingress": [{"from": peers, "ports": [{"port": "http"}]}],
                "egress": [{"to": peers, "ports": [{"protocol": "UDP", "port": 50, "endPort": 60}]}],
            },
        });
        self.objects.set("networkpolicies", policy);
        if self.setup == "domains" {
            usage::add_cluster_policy(&self.objects);
        }
        let nodes = [1, 2].map(|number| {
            let cidrs = [
                format!("10.32.{number}.0/24"),
                format!("fd32:0:0:{number}::/64"),
            ];
            let endpoints = format!("192.0.1.1{number},fd00:1::1{number}");
            let (name, mut node) = node(&format!("n{number}"), &endpoints, &cidrs[0]);
            // Add the annotation that the node's daemon would have written on an earlier run.
            let mac = Mac::from(vtep_mac(&name)).to_string();
            node["metadata"]["annotations"]["heddle.dev/vtep-mac"] = mac.into();
            node["metadata"]["labels"]["name"] = name.as_str().into();
            node["spec"]["podCIDRs"] = json!(cidrs);
            (name, node)
        });
        let nodes = BTreeMap::from(nodes);
        FakeApiServer::start_with(self.fabric.space(), API_SERVER, nodes, &self.objects)
    }
}

/// The output of a command with `--json`, whatever its exit code.
pub fn json_of(member: &Member, command: &str) -> Result<Value> {
    let output = member.heddle(&format!("{command} --json")).output()?;
    Ok(serde_json::from_str(&output.stdout)?)
}

/// What a node knows from its state: its CIDRs, and those of its peer.
pub fn knowledge(status: &Value) -> Value {
    let peer = &status["peers"]["n2"];
    json!({"pod_cidrs": status["pod_cidrs"], "n2": [peer["endpoint"], peer["pod_cidrs"]]})
}

pub fn read_text(member: &Member, file: &str) -> Result<String> {
    Ok(member.node.run(|| fs::read_to_string(file))?)
}

/// Waits until a file in the state directory contains `text`.
pub fn wait_for_file(member: &Member, name: &str, text: &str) -> Result {
    wait::until(TIMEOUT, name, || {
        let content = read_text(member, &format!("/var/lib/heddle/{name}"))?;
        ensure!(content.contains(text), "{content}");
        Ok(())
    })
}
