//! Two replicas of `heddle controller` with the shipped rights, and a real API server of their own.
use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, ensure};
use lab::kubernetes::{ControlPlane, Kubectl};
use lab::wait::TIMEOUT;
use lab::{Daemon, Fabric, Result, find};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::shared_cluster::conf;

const CONFIG: &str = r#"
membership = "kubernetes"
kubeconfig = "/run/controller/kubeconfig"
[[load_balancer.pools]]
name = "lan"
addresses = ["198.51.100.1-198.51.100.4", "2001:db8::/48"]
"#;
const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// The reasons of Warning Events.
const FAILED: &str = "AllocationFailed";
const CONFLICT: &str = "ControllerConflict";

pub fn addresses_stay_unique_while_the_leader_changes() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let control_plane = ControlPlane::without_controllers(&fabric)?;
    install(&control_plane)?;
    let mut first = start_replica(&control_plane, "first")?;
    wait_for_leader(&control_plane.kubectl(), "first_")
        .with_context(|| first.log().unwrap_or_default())?;
    let mut second = start_replica(&control_plane, "second")?;
    let kubectl = control_plane.kubectl();
    serve_requests(&kubectl)
        .and_then(|()| change_leaders(&kubectl, &mut first, &mut second))
        .with_context(|| {
            [&first, &second]
                .map(|replica| replica.log().unwrap_or_default())
                .join("\n")
        })
}

pub fn services_survive_another_controller() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let control_plane = ControlPlane::without_controllers(&fabric)?;
    install(&control_plane)?;
    let kubectl = control_plane.kubectl();
    let mut first = start_replica(&control_plane, "first")?;
    restore_emptied_status(&kubectl).with_context(|| first.log().unwrap_or_default())?;

    // The next leader knows only the annotation.
    first.signal(Signal::SIGTERM)?;
    ensure!(first.wait().is_some_and(|status| status.success()));
    set_status(&kubectl, "web", Value::Null)?;
    let second = start_replica(&control_plane, "second")?;
    wait_for_addresses(&kubectl, "web", "198.51.100.3")
        .and_then(|_| yield_to_replaced_status(&kubectl))
        .with_context(|| second.log().unwrap_or_default())
}

/// Leaves `web` with the second of the free addresses.
fn restore_emptied_status(kubectl: &Kubectl) -> Result {
    for (name, address) in [("trial", "198.51.100.2"), ("web", "198.51.100.3")] {
        create(kubectl, name, json!({}), json!({}))?;
        wait_for_addresses(kubectl, name, address)?;
    }
    kubectl.run("delete service trial")?;
    for _ in 0..3 {
        set_status(kubectl, "web", Value::Null)?;
        wait_for_addresses(kubectl, "web", "198.51.100.3")?;
    }
    wait_for_warning(kubectl, "web", CONFLICT, "has emptied status.loadBalancer")?;
    let events = kubectl.list("events --field-selector involvedObject.name=web")?;
    let mut reasons: Vec<_> = events
        .iter()
        .map(|event| event["reason"].as_str())
        .collect();
    reasons.sort_unstable();
    assert_eq!(reasons, [Some(CONFLICT), Some("IPAllocated")]);
    Ok(())
}

fn yield_to_replaced_status(kubectl: &Kubectl) -> Result {
    set_status(kubectl, "web", json!([{"ip": "192.0.2.11"}]))?;
    wait_for_warning(kubectl, "web", CONFLICT, "instead of 198.51.100.3")?;
    kubectl.run("annotate service web metallb.io/loadBalancerIPs=198.51.100.4")?;
    wait_for_warning(kubectl, "web", CONFLICT, "instead of 198.51.100.4")?;
    wait_for_addresses(kubectl, "web", "192.0.2.11")?;
    // The remedy of the warning.
    set_status(kubectl, "web", Value::Null)?;
    wait_for_addresses(kubectl, "web", "198.51.100.4").map(drop)
}

/// Writes a Service's addresses as another controller would.
fn set_status(kubectl: &Kubectl, name: &str, ingress: Value) -> Result {
    let patch = json!({"status": {"loadBalancer": {"ingress": ingress}}});
    kubectl
        .run(&format!(
            "patch service {name} --subresource status -p {patch}"
        ))
        .map(drop)
}

fn serve_requests(kubectl: &Kubectl) -> Result {
    create(
        kubectl,
        "web",
        json!({}),
        json!({"ipFamilyPolicy": "RequireDualStack"}),
    )?;
    // The first address of the pool is that of a Node.
    let web = wait_for_addresses(kubectl, "web", "198.51.100.2 2001:db8::1")?;
    ensure!(
        web["metadata"]["finalizers"] == json!([FINALIZER]),
        "{web:#}"
    );
    for (name, protocol) in [("dns-tcp", "TCP"), ("dns-udp", "UDP")] {
        let spec = json!({"loadBalancerIP": "198.51.100.4", "ports": [{"port": 53, "protocol": protocol}]});
        create(
            kubectl,
            name,
            json!({"annotations": {"metallb.io/allow-shared-ip": "dns"}}),
            spec,
        )?;
        wait_for_addresses(kubectl, name, "198.51.100.4")?;
    }
    create(
        kubectl,
        "other-class",
        json!({}),
        json!({"loadBalancerClass": "example.com/other"}),
    )?;
    create(
        kubectl,
        "invalid",
        json!({"annotations": {"metallb.universe.tf/address-pool": "wan"}}),
        json!({}),
    )?;
    wait_for_warning(kubectl, "invalid", FAILED, "\"wan\", which is not a pool")
}

fn change_leaders(kubectl: &Kubectl, first: &mut Daemon, second: &mut Daemon) -> Result {
    let web = kubectl.get("service web")?;
    first.signal(Signal::SIGSTOP)?;
    create(
        kubectl,
        "last",
        json!({"finalizers": ["example.com/other"]}),
        json!({}),
    )?;
    wait_for_leader(kubectl, "second_")?;
    wait_for_addresses(kubectl, "last", "198.51.100.3")?;
    first.signal(Signal::SIGCONT)?;
    create(kubectl, "waiting", json!({}), json!({}))?;
    wait_for_warning(kubectl, "waiting", FAILED, "are exhausted")?;
    Kubectl::retry(TIMEOUT, "end of the first term", || {
        ensure!(first.log()?.contains("is no longer the leader"));
        Ok(())
    })?;

    second.signal(Signal::SIGKILL)?;
    kubectl.run("delete service last --wait=false")?;
    wait_for_addresses(kubectl, "waiting", "198.51.100.3")?;
    let last = wait_for_addresses(kubectl, "last", "")?;
    ensure!(
        last["metadata"]["finalizers"] == json!(["example.com/other"]),
        "{last:#}"
    );
    ensure!(
        kubectl.get("service web")? == web,
        "a new leader has changed {web:#}"
    );

    kubectl.run(r#"patch service web -p {"spec":{"type":"ClusterIP"}}"#)?;
    kubectl.wait_for(TIMEOUT, "service web", |web| {
        web["metadata"]["finalizers"].is_null() && web["metadata"]["annotations"].is_null()
    })?;
    kubectl.run("delete service dns-tcp")?;
    wait_for_addresses(kubectl, "dns-udp", "198.51.100.4")?;
    wait_for_addresses(kubectl, "other-class", "")?;

    first.signal(Signal::SIGTERM)?;
    ensure!(first.wait().is_some_and(|status| status.success()));
    Ok(())
}

/// Applies the manifests, adds a Node, and writes the files of the controller.
fn install(control_plane: &ControlPlane) -> Result {
    let kubectl = control_plane.kubectl();
    for file in [
        "base/namespace.yaml",
        "base/rbac.yaml",
        "components/load-balancer/rbac.yaml",
        "components/load-balancer/deployment.yaml",
    ] {
        kubectl.apply(fs::read(conf(file))?)?;
    }
    let daemon_may = |action: &str| {
        let output = kubectl.output(&format!(
            "auth can-i {action} --as system:serviceaccount:heddle:heddle"
        ));
        output.map(|output| output.status.success())
    };
    ensure!(daemon_may("watch services")? && !daemon_may("patch services --subresource status")?);
    let status = json!({"addresses": [{"type": "ExternalIP", "address": "198.51.100.1"}]});
    kubectl.apply(
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": status})
            .to_string(),
    )?;

    let mut kubeconfig: Value =
        serde_json::from_str(&kubectl.run("config view --flatten -o json")?)?;
    let token = kubectl.run("create token heddle-controller -n heddle")?;
    kubeconfig["users"][0]["user"] = json!({"token": token.trim()});
    let program = fs::read(find::heddle()?)?;
    control_plane.node().run(|| {
        fs::create_dir("/run/controller")?;
        for (name, content) in [
            ("heddle", program),
            ("heddle.toml", CONFIG.into()),
            ("kubeconfig", kubeconfig.to_string().into()),
        ] {
            let path = format!("/run/controller/{name}");
            fs::write(&path, content)?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o755))?;
        }
        Ok(())
    })
}

/// As the user of the Deployment, without capabilities.
fn start_replica(control_plane: &ControlPlane, name: &str) -> Result<Daemon> {
    let command = format!(
        "setpriv --reuid=65534 --regid=65534 --clear-groups --no-new-privs --pdeathsig=KILL \
         env NO_PROXY=* /run/controller/heddle controller --config=/run/controller/heddle.toml --node-name={name}"
    );
    Daemon::start(
        control_plane.node().space(),
        &command.split_whitespace().collect::<Vec<_>>(),
    )
}

/// Creates a LoadBalancer for TCP port 80, unless `spec` has other ports.
fn create(kubectl: &Kubectl, name: &str, mut metadata: Value, mut spec: Value) -> Result {
    metadata["name"] = name.into();
    spec["type"] = "LoadBalancer".into();
    if spec["ports"].is_null() {
        spec["ports"] = json!([{"port": 80}]);
    }
    let service =
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec});
    kubectl
        .command("create -f -")
        .stdin(service.to_string())
        .ok()
        .map(drop)
}

fn wait_for_leader(kubectl: &Kubectl, prefix: &str) -> Result {
    let is_leader = |lease: &Value| {
        lease["spec"]["holderIdentity"]
            .as_str()
            .is_some_and(|holder| holder.starts_with(prefix))
    };
    kubectl
        .wait_for(TIMEOUT, "lease heddle-controller -n heddle", is_leader)
        .map(drop)
}

fn wait_for_addresses(kubectl: &Kubectl, name: &str, expected: &str) -> Result<Value> {
    kubectl.wait_for(TIMEOUT, &format!("service {name}"), |service| {
        let ingress = service["status"]["loadBalancer"]["ingress"]
            .as_array()
            .into_iter()
            .flatten();
        ingress
            .filter_map(|entry| entry["ip"].as_str())
            .eq(expected.split_whitespace())
    })
}

fn wait_for_warning(kubectl: &Kubectl, name: &str, reason: &str, text: &str) -> Result {
    Kubectl::retry(TIMEOUT, "warning", || {
        let description = kubectl.run(&format!("describe service {name}"))?;
        let is_warning = |line: &str| line.contains(reason) && line.contains(text);
        ensure!(description.lines().any(is_warning), "{description}");
        Ok(())
    })
}
