//! Egress rules with `domainNames`, with CoreDNS and the resolvers of glibc, musl and Go.
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::Kubectl;
use lab::probe::TcpEcho;
use lab::{Need, Result, find};
use serde_json::json;

use crate::cluster_policies::definition;
use crate::operator::{Operator, contains};
use crate::shared_cluster::{Pod, SharedCluster, TIMEOUT};
use crate::{dns, fixture};

pub const NEEDS: [Need; 4] = [
    Need::KubernetesProgram("coredns"),
    Need::Program("helm"),
    Need::Program("musl-gcc"),
    Need::Program("go"),
];
const COMPILERS: [&str; 3] = [
    "gcc -static -o $0 connect.c",
    "musl-gcc -static -o $0 connect.c",
    "CGO_ENABLED=0 go build -o $0 connect.go",
];
const CONNECTIONS: u32 = 10_000;
/// `1-2.18.git.test` has the address 198.18.1.2.
const ZONE: &str = r#"test {
template IN A {
match ^(?P<c>[0-9]+)-(?P<d>[0-9]+)[.](?P<b>[0-9]+)[.]
answer "{{ .Name }} 5 IN A 198.{{ .Group.b }}.{{ .Group.c }}.{{ .Group.d }}"
}
template IN AAAA
}
"#;

pub fn no_connection_after_an_answer_is_refused() -> Result {
    fixture::consume(|cluster| {
        let (kubectl, outside, pods) = (
            cluster.kubectl(),
            cluster.kubernetes.fabric.space(),
            cluster.web_pods()?,
        );
        sh(
            outside,
            "ip link set lo up; ip route add local 198.18.0.0/15 dev lo",
        )?;
        let _server = TcpEcho::start(outside, ([0; 4], 443).into())?;
        apply(cluster)?;
        let connect = |pod: &Pod, count: u32, domain: &str, expected: u32| {
            let command = format!("exec {} -- /connect {count} {domain}", pod.name);
            let connected = kubectl
                .command(&command)
                .deadline(Duration::from_secs(900))
                .ok()?;
            ensure!(
                connected.trim() == expected.to_string(),
                "{command}: {connected}"
            );
            Ok(())
        };
        for (pod, compiler) in pods.iter().zip(COMPILERS) {
            kubectl
                .script(&format!(
                    "kubectl exec -i {} -- sh -c 'cat >/connect; chmod +x /connect'",
                    pod.name
                ))
                .stdin(compile(compiler)?)
                .ok()?;
            Kubectl::retry(TIMEOUT, "both policies", || {
                connect(pod, 1, "19.other.test", 0).and_then(|()| connect(pod, 1, "18.git.test", 1))
            })?;
        }
        thread::scope(|scope| {
            let run = |pod| {
                scope.spawn(move || {
                    connect(pod, CONNECTIONS, "18.git.test", CONNECTIONS)
                        .and_then(|()| connect(pod, 100, "19.other.test", 0))
                })
            };
            let clients: Vec<_> = pods.iter().map(run).collect();
            clients.into_iter().try_for_each(|client| {
                client
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
        })?;
        connect(&pods[0], 1, "18.git.test", 1)?;
        let trace = Operator::new(cluster)?.expect(
            &format!("policy trace {} 0-0.18.git.test --port 443", pods[0].name),
            0,
        )?;
        contains(&trace, "allowed by ClusterNetworkPolicy/git")?;
        contains(
            &kubectl.run("describe clusternetworkpolicy git")?,
            "InvalidRule",
        )
    })
}

fn apply(cluster: &SharedCluster) -> Result {
    dns::import_image(cluster)?;
    let mut objects = Vec::from(dns::objects("kube-system"));
    let config = &mut objects[2]["data"]["Corefile"];
    *config = format!("{ZONE}{}", config.as_str().unwrap_or_default()).into();
    let pods = json!({"matchLabels": {"app": "web"}});
    let rules = ["*.git.test", "other.*"]
        .map(|name| json!({"action": "Accept", "to": [{"domainNames": [name]}]}));
    objects.extend([
        definition(),
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "dns", "namespace": "default"},
            "spec": {"podSelector": pods, "policyTypes": ["Egress"], "egress": [{"ports": [{"port": 53, "protocol": "UDP"}]}]},
        }),
        json!({
            "apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy", "metadata": {"name": "git"},
            "spec": {"tier": "Admin", "priority": 1, "subject": {"pods": {"namespaceSelector": {}, "podSelector": pods}}, "egress": rules},
        }),
    ]);
    objects.iter().try_for_each(|object| {
        Kubectl::retry(TIMEOUT, "the object", || {
            cluster.kubectl().apply(object.to_string())
        })
        .map(drop)
    })
}

#[allow(
    clippy::disallowed_methods,
    reason = "the compilers run outside of the lab"
)]
fn compile(command: &str) -> Result<Vec<u8>> {
    let directory = tempfile::tempdir()?;
    let program = directory.path().join("connect");
    let output = Command::new("sh")
        .args(["-c", command])
        .arg(&program)
        .current_dir(find::workspace().join("tests/fixtures/resolvers"))
        .output()?;
    ensure!(output.status.success(), "{command}: {output:?}");
    Ok(fs::read(program)?)
}
