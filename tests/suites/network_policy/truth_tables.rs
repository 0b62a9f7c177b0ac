//! The truth tables of the policy compiler (`logic/policy/src/tests/truth_tables.rs`) with packets:
//! nine pods on two nodes, TCP, UDP and SCTP, IPv4 and IPv6. `HEDDLE_POLICY_CASES` names another
//! file in the same format. The flows of the nodes must show each attempt.
mod oracle;
mod records;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::thread;

use anyhow::{Context, ensure};
use ipnetwork::IpNetwork;
use jiff::Timestamp;
use lab::find::workspace;
use lab::overlay::{CLUSTER, Placed};
use lab::probe::{SctpServer, TcpEcho, UdpEcho};
use lab::{Result, soak};
use serde::Deserialize;
use serde_json::{Value, json};

use self::records::{Attempt, Witnesses};
use crate::network_policy::attempt::{Outcome, attempt};
use crate::network_policy::testbed::Testbed;

const PORTS: [u16; 2] = [80, 81];

#[derive(Deserialize)]
struct Case {
    description: String,
    steps: Vec<Step>,
}

#[derive(Deserialize)]
struct Step {
    policies: Option<Vec<Value>>,
    /// `NAMESPACE/POD>NAMESPACE/POD` → `PROTOCOL/PORT` → `.` for allowed or `X` for refused.
    expected: BTreeMap<String, BTreeMap<String, String>>,
}

pub fn truth_tables_hold_for_packets() -> Result {
    let file = std::env::var_os("HEDDLE_POLICY_CASES");
    let file = file.map_or_else(
        || workspace().join("logic/policy/src/tests/cases.jsonl"),
        Into::into,
    );
    let cases = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    let pods = NinePods::start()?;
    let witnesses = Witnesses::start(&pods.testbed)?;
    let (mut cells, mut failures) = (0, Vec::new());
    for line in cases.lines() {
        let case: Case = serde_json::from_str(line)?;
        let mut previous = None;
        for (position, step) in case.steps.iter().enumerate() {
            pods.set_policies(step.policies.as_deref().unwrap_or_default())?;
            let mut wrong = pods.wrong_cells(step)?;
            // Without a change of the policies, a label was changed. The cases do not contain which
            // one.
            let has_other_label = !wrong.is_empty() && previous == Some(&step.policies);
            if has_other_label && pods.is_explained_by_a_label(step)? {
                wrong.clear();
            }
            if !wrong.is_empty() {
                failures.push(format!("{} {position}: {wrong:?}", case.description));
            }
            cells += step.expected.values().map(BTreeMap::len).sum::<usize>();
            previous = Some(&step.policies);
        }
    }
    soak::print(&format!("{cells} cells, each with IPv4 and IPv6"));
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    witnesses.expect_same_connections(&pods.testbed)
}

/// The pods a, b and c in each of the namespaces x, y and z, which serve all protocols on both
/// ports.
struct NinePods {
    testbed: Testbed,
    /// By `namespace/name`, in the order of their addresses in the cases.
    pods: BTreeMap<String, Placed>,
    _servers: Vec<(TcpEcho, UdpEcho)>,
    _sctp_servers: Vec<SctpServer>,
}

impl NinePods {
    fn start() -> Result<Self> {
        let testbed = Testbed::with(24, "flow_history = true")?;
        let (mut pods, mut servers, mut sctp_servers) = (BTreeMap::new(), Vec::new(), Vec::new());
        for namespace in ["x", "y", "z"] {
            testbed
                .objects
                .set("namespaces", namespace_object(namespace));
            for (node, name) in [(0, "a"), (1, "b"), (0, "c")] {
                let id = format!("{namespace}-{name}");
                let pod = testbed.start(node, &id, pod_object(namespace, name))?;
                for port in PORTS {
                    let address: SocketAddr = ([0; 16], port).into();
                    let space = pod.pod.space();
                    servers.push((
                        TcpEcho::start(space, address)?,
                        UdpEcho::start(space, address)?,
                    ));
                }
                sctp_servers.push(pod.pod.run(SctpServer::start)?);
                pods.insert(format!("{namespace}/{name}"), pod);
            }
        }
        Ok(Self {
            testbed,
            pods,
            _servers: servers,
            _sctp_servers: sctp_servers,
        })
    }

    /// Replaces all policies and waits until they are applied.
    fn set_policies(&self, policies: &[Value]) -> Result {
        let objects = &self.testbed.objects;
        for policy in objects.all("networkpolicies") {
            objects.delete("networkpolicies", &key(&policy));
        }
        for policy in policies {
            let mut policy = policy.clone();
            for (rules, peers) in [("ingress", "from"), ("egress", "to")] {
                let rules = policy["spec"][rules].as_array_mut().into_iter().flatten();
                for peers in rules.filter_map(|rule| rule[peers].as_array_mut()) {
                    let translated = peers.drain(..).flat_map(|peer| self.translate(peer));
                    *peers = translated.collect();
                }
            }
            objects.set("networkpolicies", policy);
        }
        self.testbed.wait_until_applied()
    }

    /// Replaces an `ipBlock`: in the cases, the pods have the addresses 192.168.1.1 to 192.168.1.9.
    /// The new blocks are the cluster CIDRs except for the pods that are not in the original one.
    fn translate(&self, peer: Value) -> Vec<Value> {
        let Some(block) = peer.get("ipBlock") else {
            return vec![peer];
        };
        let network = |value: &Value| value.as_str().unwrap().parse::<IpNetwork>().unwrap();
        let included = network(&block["cidr"]);
        let excluded = block["except"].as_array().into_iter().flatten();
        let excluded: Vec<_> = excluded.map(network).collect();
        let outside = self.pods.values().zip(1..).filter(|(_, number)| {
            let address: IpAddr = Ipv4Addr::new(192, 168, 1, *number).into();
            !included.contains(address) || excluded.iter().any(|block| block.contains(address))
        });
        let outside: Vec<IpAddr> = outside
            .flat_map(|(pod, _)| pod.addresses.iter().copied())
            .collect();
        let blocks = CLUSTER.map(|cidr| {
            let cidr: IpNetwork = cidr.parse().unwrap();
            let except = outside.iter().filter(|address| cidr.contains(**address));
            let except: Vec<_> = except.map(|address| IpNetwork::from(*address)).collect();
            json!({"ipBlock": {"cidr": cidr, "except": except}})
        });
        blocks.into()
    }

    /// Tries each cell once in both address families, all source pods in parallel. If all are
    /// right, it checks their flows.
    fn wrong_cells(&self, step: &Step) -> Result<Vec<String>> {
        let (attempts, start) = (self.attempts(step)?, Timestamp::now());
        let wrong_outcome = |one: &Attempt| {
            let outcome = attempt(one.protocol, one.to);
            (outcome != one.expected).then(|| format!("{one:?}: {outcome:?}"))
        };
        let wrong_of_pod = |(name, pod): (&String, &Placed)| -> Vec<String> {
            let own = attempts.iter().filter(|one| one.client == name);
            pod.pod.run(|| own.filter_map(&wrong_outcome).collect())
        };
        let wrong_of_pod = &wrong_of_pod;
        let wrong: Vec<String> = thread::scope(|scope| {
            let threads = self
                .pods
                .iter()
                .map(|pod| scope.spawn(move || wrong_of_pod(pod)));
            let threads: Vec<_> = threads.collect();
            threads
                .into_iter()
                .flat_map(|thread| thread.join().unwrap())
                .collect()
        });
        if wrong.is_empty() {
            records::expect_flows(&self.testbed, &attempts, start)?;
        }
        Ok(wrong)
    }

    /// The cells of a pod to itself are left out: it always reaches itself, which not all cases
    /// assume.
    fn attempts<'a>(&self, step: &'a Step) -> Result<Vec<Attempt<'a>>> {
        let mut attempts = Vec::new();
        for (pair, ports) in &step.expected {
            let (client, server) = pair.split_once('>').context("a pair of pods")?;
            let addresses = &self.pods.get(server).context("a known pod")?.addresses;
            for (port, expected) in ports.iter().filter(|_| client != server) {
                let expected = match expected.as_str() {
                    "." => Outcome::Connected,
                    _ => Outcome::Refused,
                };
                let (protocol, number) = port.split_once('/').context("a port")?;
                let number: u16 = number.parse()?;
                attempts.extend(addresses.iter().map(|address| Attempt {
                    client,
                    server,
                    protocol,
                    to: SocketAddr::new(*address, number),
                    expected,
                }));
            }
        }
        Ok(attempts)
    }

    /// Whether one more label of a pod or namespace, which a policy requires, leads to the expected
    /// result.
    fn is_explained_by_a_label(&self, step: &Step) -> Result<bool> {
        let mut labels = Vec::new();
        let policies = step.policies.iter().flatten();
        policies.for_each(|policy| find_required_labels(policy, &mut labels));
        let objects = &self.testbed.objects;
        for plural in ["namespaces", "pods"] {
            for object in objects.all(plural) {
                for (key, value) in &labels {
                    let mut changed = object.clone();
                    changed["metadata"]["labels"][key] = value.clone();
                    objects.set(plural, changed);
                    self.testbed.wait_until_applied()?;
                    let wrong = self.wrong_cells(step)?;
                    objects.set(plural, object.clone());
                    if wrong.is_empty() {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }
}

fn namespace_object(name: &str) -> Value {
    let labels = json!({"ns": name, "kubernetes.io/metadata.name": name});
    json!({"metadata": {"name": name, "labels": labels}})
}

fn pod_object(namespace: &str, name: &str) -> Value {
    let ports = ["TCP", "UDP", "SCTP"].into_iter().flat_map(|protocol| {
        PORTS.map(|port| {
            let name = format!("serve-{port}-{}", protocol.to_lowercase());
            json!({"name": name, "protocol": protocol, "containerPort": port})
        })
    });
    let containers = json!([{"name": "c", "ports": ports.collect::<Vec<_>>()}]);
    let metadata = json!({"namespace": namespace, "name": name, "labels": {"pod": name}});
    json!({"metadata": metadata, "spec": {"containers": containers}})
}

/// `namespace/name` of an object.
fn key(object: &Value) -> String {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
    format!("{}/{}", text("namespace"), text("name"))
}

fn find_required_labels(value: &Value, found: &mut Vec<(String, Value)>) {
    match value {
        Value::Object(fields) => {
            for (field, value) in fields {
                match value.as_object().filter(|_| field == "matchLabels") {
                    Some(labels) => found.extend(labels.clone()),
                    None => find_required_labels(value, found),
                }
            }
        }
        Value::Array(values) => values
            .iter()
            .for_each(|value| find_required_labels(value, found)),
        _ => {}
    }
}
