//! Uses the features that store files of their own, so that a recording has all these files, with
//! content.
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::FakeObjects;
use lab::overlay::{Member, Placed};
use lab::probe::dns::{Client, Server};
use lab::probe::{TcpEcho, exchange};
use lab::{Result, Space, wait};
use serde_json::{Value, json};

use crate::bgp::router::{ASN, ROUTER_ASN};
use crate::network_policy::cluster_policies::{KIND, define_kind};

/// The addresses of the Service `web` that are announced by ARP and by BGP.
pub const LAYER2_ADDRESS: &str = "192.0.1.200";
pub const BGP_ADDRESS: &str = "203.0.113.5";
/// Two Services claim this address.
pub const CONTESTED_ADDRESS: &str = "198.51.100.9";
/// The name that the ClusterNetworkPolicy allows, its address, and the address of the DNS Service.
pub const DOMAIN: &str = "git.test";
pub const DOMAIN_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
pub const RESOLVER: &str = "192.0.1.1";

/// The keys of the setup `services`.
pub fn services_config() -> String {
    format!(
        "services = true\nnetwork_policy = true\nflow_history = true\n\
         external_ip_ranges = [\"{CONTESTED_ADDRESS}/32\"]\n\
         load_balancer = {{ pools = [{{ name = \"lan\", addresses = [\"{LAYER2_ADDRESS}/32\"] }}] }}\n\
         bgp = {{ asn = {ASN}, services = [\"{BGP_ADDRESS}/32\"], \
         peers = [{{ nodes = [\"n1\"], address = \"192.0.1.1\", asn = {ROUTER_ASN} }}] }}"
    )
}

/// The keys of the setup `egress`.
pub fn egress_config() -> String {
    format!(
        "network_policy = true\n\
         load_balancer = {{ egress = true, pools = [{{ name = \"lan\", addresses = [\"{LAYER2_ADDRESS}/32\"] }}] }}"
    )
}

/// Creates a Service whose address is the egress address of the pod `web`.
pub fn use_egress(member: &Member, objects: &FakeObjects) -> Result {
    let spec =
        json!({"type": "LoadBalancer", "clusterIPs": ["10.96.0.7"], "selector": {"app": "web"}});
    let mut balancer = service("web", 2026, spec);
    balancer["metadata"]["annotations"] = json!({"heddle.dev/egress": "true"});
    balancer["status"] = json!({"loadBalancer": {"ingress": [{"ip": LAYER2_ADDRESS}]}});
    objects.set("services", balancer);
    let has_holder =
        |status: &Value| status["egress"][0]["egress_addresses"][0]["holder"].is_string();
    member.wait_for("a holder", has_holder).map(drop)
}

/// Creates names of each origin, an allowed flow, a second list of electors and a second gossip
/// key.
pub fn use_names(first: &Member, second: &Member, web: &Placed) -> Result {
    let start = |member: &Member, name: &str| {
        member.add_pod_with_args(name, &format!("IgnoreUnknown=1;K8S_POD_NAME={name}"))
    };
    let db = start(second, "db")?;
    start(first, "job")?;
    let address = web.addresses[0];
    first
        .heddle(&format!("names add shop.prod {address}"))
        .ok()?;
    wait_for_output(first, "names", "job")?;
    first.heddle("names remove job").ok()?;
    wait_for_output(first, "names", "db")?;

    let echo = TcpEcho::start(db.pod.space(), SocketAddr::new(db.addresses[0], 5432))?;
    wait::until(wait::TIMEOUT, "connection", || {
        exchange(web.pod.space(), echo.address(), b"x")
    })?;
    wait_for_output(first, "flows", "5432")?;

    first.heddle("electors set n1 n2").ok()?;
    first.heddle("gossip-key rotate").ok().map(drop)
}

/// Creates Services with addresses of all kinds, and a flow that a policy refuses.
pub fn use_services(member: &Member, objects: &FakeObjects, web: &Placed) -> Result {
    objects.set("servicecidrs", json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/16", "fd96::/112"]}}));
    for (kind, address) in ["IPv4", "IPv6"].into_iter().zip(&web.addresses) {
        objects.set("endpointslices", json!({
            "metadata": {"namespace": "default", "name": kind, "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": kind, "ports": [{"name": "http", "port": 80}], "endpoints": [{"addresses": [address], "nodeName": "n1"}],
        }));
    }
    let mut balancer = service(
        "web",
        2026,
        json!({
            "type": "LoadBalancer", "clusterIPs": ["10.96.0.7", "fd96::7"], "externalTrafficPolicy": "Local", "healthCheckNodePort": 31_000,
            "sessionAffinity": "ClientIP", "loadBalancerSourceRanges": ["192.0.1.0/24"],
        }),
    );
    balancer["spec"]["ports"][0]["nodePort"] = 30_080.into();
    balancer["status"] =
        json!({"loadBalancer": {"ingress": [{"ip": LAYER2_ADDRESS}, {"ip": BGP_ADDRESS}]}});
    objects.set("services", balancer);
    wait_for_output(member, "services default/web", "is announced by n1")?;
    wait_for_output(member, "bgp", BGP_ADDRESS)?;
    // The older Service would get the contested address, if the daemon did not know the owner.
    objects.set(
        "services",
        service("older", 2025, json!({"clusterIPs": ["10.96.0.8"]})),
    );
    wait_for_output(member, "services", "older")?;

    cause_refusal(member, web, ([192, 0, 1, 1], 5432).into(), "default/web")
}

/// Creates containers in further networks on both nodes, and a flow between two that share none.
pub fn use_networks(first: &Member, second: &Member, web: &Placed) -> Result {
    let start = |member: &Member, name: &str, networks: &str| {
        let args = format!("IgnoreUnknown=1;K8S_POD_NAME={name};HEDDLE_NETWORKS={networks}");
        member.add_pod_with_args(name, &args)
    };
    let app = start(first, "app", "shop")?;
    start(second, "db", "shop")?;
    start(second, "vault", "back:internal")?;
    wait_for_output(first, "networks", "vault")?;
    cause_refusal(
        first,
        web,
        (app.addresses[0], 80).into(),
        "no common network",
    )
}

/// Adds the DNS Service, and a ClusterNetworkPolicy that accepts the resolver, the node n2 and
/// [`DOMAIN`].
pub fn add_cluster_policy(objects: &FakeObjects) {
    define_kind(objects);
    let metadata = json!({"namespace": "kube-system", "name": "kube-dns"});
    objects.set(
        "services",
        json!({"metadata": metadata, "spec": {"clusterIPs": [RESOLVER]}}),
    );
    let peers = [
        json!({"networks": [format!("{RESOLVER}/32")]}),
        json!({"nodes": {"matchLabels": {"name": "n2"}}}),
        json!({"domainNames": [DOMAIN]}),
    ];
    let rules = peers.map(|peer| json!({"action": "Accept", "to": [peer]}));
    let spec =
        json!({"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, "egress": rules});
    objects.set(
        KIND,
        json!({"metadata": {"name": "outside", "uid": "outside"}, "spec": spec}),
    );
}

/// Creates a flow with a domain name.
pub fn use_domains(member: &Member, router: &Space, web: &Placed) -> Result {
    let (_resolver, host) = serve_domain(router)?;
    let client = Client::new(web.pod.space(), RESOLVER.parse()?)?;
    wait::until(wait::TIMEOUT, "flow with a domain name", || {
        client.resolve(DOMAIN)?;
        exchange(web.pod.space(), host.address(), b"x")?;
        expect_output(member, "flows", DOMAIN)
    })
}

/// Starts the resolver and the host of [`DOMAIN`].
pub fn serve_domain(router: &Space) -> Result<(Server, TcpEcho)> {
    sh(
        router,
        &format!("ip address add {DOMAIN_ADDRESS}/32 dev sw1"),
    )?;
    let resolver = Server::start(router, RESOLVER, DOMAIN_ADDRESS)?;
    let host = TcpEcho::start(router, (DOMAIN_ADDRESS, 443).into())?;
    Ok((resolver, host))
}

/// Repeats an attempt until the refused flows contain `text`. Nothing listens at `to`, so the
/// attempt also fails before the rules are applied.
fn cause_refusal(member: &Member, from: &Placed, to: SocketAddr, text: &str) -> Result {
    wait::until(wait::TIMEOUT, "refused flow", || {
        let attempt = || TcpStream::connect_timeout(&to, Duration::from_millis(100));
        drop(from.pod.run(attempt));
        expect_output(member, "flows --refused", text)
    })
}

fn service(name: &str, year: u16, mut spec: Value) -> Value {
    spec["ports"] = json!([{"name": "http", "port": 80}]);
    spec["externalIPs"] = json!([CONTESTED_ADDRESS]);
    let created = format!("{year}-01-01T00:00:00Z");
    json!({"metadata": {"namespace": "default", "name": name, "creationTimestamp": created}, "spec": spec})
}

/// Waits until the output of a command contains `text`.
pub fn wait_for_output(member: &Member, command: &str, text: &str) -> Result {
    wait::until(wait::TIMEOUT, text, || expect_output(member, command, text))
}

fn expect_output(member: &Member, command: &str, text: &str) -> Result {
    let output = member.heddle(command).output()?;
    ensure!(output.stdout.contains(text), "{command}: {output:?}");
    Ok(())
}
