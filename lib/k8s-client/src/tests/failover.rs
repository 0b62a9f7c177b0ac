//! Several API servers.

use std::fs;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use k8s_access::link::{Dial, Protocol};
use node_api::config::Config;
use rustls::pki_types::PrivateKeyDer;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

use super::{Custom, Pod, Recorder};
use crate::servers::{Server, Servers};
use crate::testing::Server as FakeServer;
use crate::transport::Transport;
use crate::{Client, Event};

const PROTOCOLS: [Protocol; 2] = [Protocol::Http1, Protocol::Http2];

fn server(name: &str, dial: Dial) -> Arc<Server> {
    Server::new(format!("http://{name}").parse().unwrap(), dial)
}

fn working(name: &str, protocol: &Protocol) -> (FakeServer, Arc<Server>) {
    let (fake, acceptor) = FakeServer::new();
    (fake, server(name, acceptor.dial(protocol.clone())))
}

fn refusing(name: &str) -> Arc<Server> {
    server(name, Box::new(|| Box::pin(ready(Err("refused".into())))))
}

fn client_of(servers: &Arc<Servers>) -> Client {
    let config = k8s_access::Config::new("http://first".parse().unwrap());
    Client::new(
        Transport::new(
            &config,
            Default::default(),
            crate::servers::Target::Several(servers.clone()),
        ),
        "",
    )
}

#[tokio::test(start_paused = true)]
async fn servers_that_refuse_or_hang_delay_only_the_first_connection() {
    let (mut fake, last) = working("last", &Protocol::Http1);
    let hanging =
        (0..40).map(|number| server(&format!("h{number}"), Box::new(|| Box::pin(pending()))));
    let servers = Servers::new(hanging.chain([refusing("r"), last]).collect(), None);
    let _pods = Recorder::of(client_of(&servers).subscribe::<Pod>());
    let start = Instant::now();
    let list = fake.list().await;
    let first = start.elapsed();
    assert!(first < Duration::from_secs(5));
    assert_eq!(list.head.headers["host"], "last");
    list.items(10, &[]);
    fake.watch(10).await;
    assert_eq!(start.elapsed(), first);
}

#[tokio::test(start_paused = true)]
async fn all_watches_leave_a_server_that_fails_or_does_not_answer() {
    for (protocol, status) in PROTOCOLS
        .iter()
        .flat_map(|protocol| [Some(500), Some(401), None].map(|status| (protocol, status)))
    {
        let [(mut first, a), (mut second, b)] = ["a", "b"].map(|name| working(name, protocol));
        let client = client_of(&Servers::new(vec![a, b], None));
        let _pods = Recorder::of(client.subscribe::<Pod>());
        first.list().await.items(10, &[]);
        let _watch = first.watch(10).await.open();
        let _customs = Recorder::of(client.subscribe::<Custom>());
        let list = first.list().await;
        if let Some(status) = status {
            list.refuse(status);
        }
        let mut watches = Vec::new();
        while watches.len() < 2 {
            let request = second
                .request_within(Duration::from_secs(20))
                .await
                .unwrap();
            if request.parameter("watch").is_some() {
                watches.push(request.open());
            } else {
                request.items(10, &[]);
            }
        }
        assert!(
            first
                .request_within(Duration::from_secs(20))
                .await
                .is_none()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_server_keeps_its_watches_after_an_error() {
    let (mut fake, only) = working("a", &Protocol::Http2);
    let client = client_of(&Servers::new(vec![only], None));
    let _pods = Recorder::of(client.subscribe::<Pod>());
    fake.list().await.refuse(500);
    assert_eq!(fake.list().await.connection, 0);
}

#[tokio::test(start_paused = true)]
async fn the_cluster_ip_is_left_only_for_a_reachable_endpoint() {
    let [(mut translated, cluster_ip), (mut direct, endpoint)] =
        ["a", "b"].map(|name| working(name, &Protocol::Http2));
    let servers = Servers::new(Vec::new(), Some(cluster_ip));
    let mut pods = Recorder::of(client_of(&servers).subscribe::<Pod>());
    translated.list().await.items(10, &[]);
    let _watch = translated.watch(10).await.open();
    servers.set_endpoints([refusing("r")]);
    servers.leave_cluster_ip().await;
    assert!(
        translated
            .request_within(Duration::from_secs(20))
            .await
            .is_none()
    );
    servers.set_endpoints([endpoint]);
    servers.leave_cluster_ip().await;
    direct.list().await.items(10, &[]);
    let _watch = direct.watch(10).await.open();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(pods.events().await, ["listing all", "synced all 0"]);
}

#[tokio::test(start_paused = true)]
async fn unreachable_cluster_ip_error_suggests_api_servers() {
    let mut pods =
        client_of(&Servers::new(Vec::new(), Some(refusing("10.96.0.1")))).subscribe::<Pod>();
    let Event::Failed(failure) = pods.next().await else {
        panic!("no failure")
    };
    let message = failure.error.to_string();
    assert!(
        message.contains(
            "10.96.0.1/: refused; this ClusterIP works only with kube-proxy, so set \"api_servers\""
        ),
        "{message}"
    );
}

/// Serves TLS on the loopback interface, with a certificate for one name, which is appended to
/// `authorities`.
async fn tls_server(
    name: &str,
    authorities: &mut String,
) -> (FakeServer, u16, tokio::task::JoinHandle<()>) {
    let certified = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    authorities.push_str(&certified.cert.pem());
    let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
    let tls = rustls::ServerConfig::builder_with_provider(k8s_access::tls_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key);
    let tls = TlsAcceptor::from(Arc::new(tls.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (fake, acceptor) = FakeServer::new();
    let task = tokio::spawn(async move {
        loop {
            if let Ok(stream) = tls.accept(listener.accept().await.unwrap().0).await {
                acceptor.serve(stream, &Protocol::Http1);
            }
        }
    });
    (fake, port, task)
}

#[tokio::test]
async fn the_last_endpoint_is_used_after_a_restart_with_the_name_of_the_service() {
    let directory = tempfile::tempdir().unwrap();
    let mut authorities = String::new();
    let (mut configured, configured_port, task) = tls_server("127.0.0.1", &mut authorities).await;
    let (mut endpoint, port, _task) = tls_server("kubernetes.default.svc", &mut authorities).await;
    let kubeconfig = json!({
        "current-context": "x", "contexts": [{"name": "x", "context": {"cluster": "c"}}],
        "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1", "certificate-authority": "ca.crt"}}],
    });
    fs::write(directory.path().join("ca.crt"), authorities).unwrap();
    fs::write(directory.path().join("kubeconfig"), kubeconfig.to_string()).unwrap();
    let config = Config {
        services: true,
        api_servers: vec![format!("https://127.0.0.1:{configured_port}")],
        kubeconfig: Some(directory.path().join("kubeconfig")),
        ..Config::default()
    };
    let (stored, mut changes) = watch::channel(Vec::new());
    let start = async || {
        let (client, endpoints) = Client::load(&config).unwrap();
        let (known, stored) = (stored.borrow().clone(), stored.clone());
        let store = move |new| drop(stored.send_replace(new));
        let task = tokio::spawn(client.follow_endpoints(endpoints.unwrap(), known, store));
        (client, task)
    };
    let (_, first) = start().await;
    let slice = |endpoints| json!({"metadata": {"name": "kubernetes"}, "endpoints": endpoints, "ports": [{"name": "https", "port": port}]});
    configured.list().await.items(
        10,
        &[
            slice(json!([{"addresses": ["127.0.0.1"]}])),
            slice(json!(null)),
        ],
    );
    let _watch = configured.watch(10).await.open();
    changes.changed().await.unwrap();
    first.abort();
    task.abort();

    let (second, _task) = start().await;
    let _pods = second.subscribe::<Pod>();
    while endpoint.request().await.head.uri.path() != "/api/v1/pods" {}
}
