//! Machines with flannel's leftovers get Heddle, are reset by the real kubeadm, and get Heddle
//! again with other pod CIDRs, all without a reboot.
use std::net::TcpStream;

use anyhow::{Context, ensure};
use lab::Result;
use lab::kubernetes::kubeadm::Machines;
use lab::kubernetes::{Kubectl, Worker};
use lab::probe::http_request;
use serde_json::json;

use crate::shared_cluster::{TIMEOUT, import_heddle_images, single_pod};
use crate::tutorial::{checkout, diagnostics};

const FLANNEL: &str = r#"ip link add cni0 up type bridge; ip address add 10.244.1.1/24 dev cni0
    ip link add flannel.1 up type vxlan id 1 dstport 8472 dev eth0 nolearning
    ip route add 10.244.0.0/24 via 10.244.0.0 dev flannel.1 onlink
    echo '{"cniVersion": "1.0.0", "name": "cbr0", "plugins": [{"type": "flannel"}]}' >/etc/cni/net.d/10-flannel.conflist"#;

pub fn flannel_leftovers_and_kubeadm_reset_need_no_reboot() -> Result {
    let machines = Machines::boot()?;
    live(&machines).with_context(|| diagnostics(&machines))
}

fn live(machines: &Machines) -> Result {
    let [n1, n2, n3] = &machines.nodes[..] else {
        unreachable!()
    };
    import_heddle_images(&machines.nodes)?;
    machines.script(n2, FLANNEL).ok()?;
    let own_services = format!(
        "--set services.enabled=true --set 'apiServers={{https://{}:6443}}'",
        n1.address()
    );
    install(
        machines,
        [n2, n3],
        "--skip-phases=addon/kube-proxy",
        &own_services,
    )?;
    follow_remedies(machines, n2)?;
    expect_service_before_host_port(machines).context("with Heddle's Services")?;

    for node in [n3, n2, n1] {
        machines
            .script(node, "kubeadm reset --force; rm -rf /etc/cni/net.d/*")
            .ok()?;
    }
    // In this order, n2 and n3 exchange their pod CIDRs.
    install(machines, [n3, n2], "", "")?;
    expect_service_before_host_port(machines).context("after the reset, with kube-proxy")
}

fn install(machines: &Machines, workers: [&Worker; 2], options: &str, values: &str) -> Result {
    let init = format!(
        "kubeadm init --pod-network-cidr=10.244.0.0/16 {options} >&2; kubeadm token create --print-join-command --kubeconfig /etc/kubernetes/admin.conf"
    );
    let join = machines.script(&machines.nodes[0], &init).ok()?;
    let kubectl = machines.kubectl();
    for worker in workers {
        machines.script(worker, &join).ok()?;
        kubectl.wait_for(TIMEOUT, &format!("node {}", worker.name()), |node| {
            node["spec"]["podCIDR"].is_string()
        })?;
    }
    let helm = format!(
        "helm install heddle {}/conf/helm/heddle --namespace heddle --create-namespace {values}",
        checkout()?
    );
    kubectl.script(&helm).deadline(TIMEOUT).ok().map(drop)
}

/// Runs one command for each leftover. The daemon's status names that for the conflist, and from
/// then on the Node's condition names the others.
fn follow_remedies(machines: &Machines, node: &Worker) -> Result {
    Kubectl::retry(TIMEOUT, "the remedy for the conflist", || {
        let request = "GET /status HTTP/1.1\r\nHost: localhost";
        let status = node
            .node()
            .run(|| http_request(TcpStream::connect("127.0.0.1:7948")?, request))?;
        let command = status.split('`').find(|part| part.starts_with("mv "));
        machines.script(node, command.context(status.clone())?).ok()
    })?;
    let path = r#"{.status.conditions[?(@.type=="NetworkUnavailable")].message}"#;
    for _ in 0..2 {
        Kubectl::retry(TIMEOUT, "a remedy that works", || {
            let message = machines
                .kubectl()
                .run(&format!("get node {} -o jsonpath={path}", node.name()))?;
            let command = message.split('`').nth(1).context(message.clone())?;
            machines.script(node, command).ok()
        })?;
    }
    Ok(())
}

/// As with k3s' ServiceLB: a pod on n2 has the host port 443, and a Service has that port of n2's
/// address.
fn expect_service_before_host_port(machines: &Machines) -> Result {
    let kubectl = machines.kubectl();
    Kubectl::retry(TIMEOUT, "ready daemons", || {
        kubectl.run("-n heddle rollout status daemonset heddle --timeout=10s")
    })?;
    let ports = json!({"ports": [{"containerPort": 80, "hostPort": 443}]});
    kubectl.apply(single_pod("host-port", "n2", ports).to_string())?;
    kubectl.apply(single_pod("backend", "n3", json!({})).to_string())?;
    let address = machines.nodes[1].address();
    let expect_answer = |pod: &str| {
        Kubectl::retry(TIMEOUT, pod, || {
            let request = || http_request(TcpStream::connect((&*address, 443))?, "GET / HTTP/1.0");
            let response = machines.fabric.space().run(request)?;
            ensure!(response.contains(pod), "{response}");
            Ok(())
        })
    };
    expect_answer("host-port")?;
    kubectl.run("expose pod backend --type=LoadBalancer --port=443 --target-port=80")?;
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}});
    kubectl.run(&format!(
        "patch service backend --subresource=status -p {status}"
    ))?;
    expect_answer("backend")
}
