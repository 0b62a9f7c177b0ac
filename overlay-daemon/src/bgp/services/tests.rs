//! Tests against a scripted API server, with a paused clock.

use std::path::Path;
use std::time::Duration;

use k8s_client::testing::Server;
use serde_json::json;
use tokio::time::sleep;

use super::*;
use crate::core::{Context, Exit};

fn start(file: &Path, range: &str) -> (Context, Server, watch::Receiver<ServiceAddresses>) {
    let (server, client) = Server::http1();
    let speaker = json!({"asn": 65000, "services": [range], "peers": []});
    let speaker: Bgp = serde_json::from_value(speaker).unwrap();
    let mut context = Context::new(Config::default(), &[]);
    let cache = Cache::new(&context.state, file.to_owned(), "");
    let (out, addresses) = watch::channel(ServiceAddresses::default());
    let config = Config {
        state_dir: file.parent().unwrap().into(),
        bgp: Some(speaker.clone()),
        ..Config::default()
    };
    let reader = ServiceStore::default().reader(&client, &config);
    let (_, nodes) = watch::channel(NodeFacts {
        origin: Origin::ApiServer,
        ..NodeFacts::default()
    });
    context
        .spawn_endless(async move { follow(reader, nodes, &config, &speaker, &cache, &out).await });
    (context, server, addresses)
}

fn set(addresses: &[&str]) -> Option<BTreeSet<IpAddr>> {
    Some(
        addresses
            .iter()
            .map(|address| address.parse().unwrap())
            .collect(),
    )
}

#[tokio::test(start_paused = true)]
async fn addresses_survive_errors_and_a_restart_without_the_api_server() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("services.json");
    let (context, mut server, current) = start(&file, "203.0.113.0/24");
    let service = json!({
        "metadata": {"namespace": "ns", "name": "web"},
        "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.5"},
        "status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.5"}, {"ip": "203.0.113.200"}, {"hostname": "a"}]}},
    });
    let slice = json!({
        "metadata": {"namespace": "ns", "name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": ["10.1.2.2"], "conditions": {"ready": false, "serving": true, "terminating": true}}],
    });
    while current.borrow().problem.is_none() || current.borrow().addresses.is_none() {
        let request = server.request().await;
        if request.parameter("watch").is_some() {
            request.refuse(403);
        } else if request.head.uri.path().ends_with("/services") {
            request.items(1, std::slice::from_ref(&service));
        } else {
            request.items(1, std::slice::from_ref(&slice));
        }
    }
    assert_eq!(
        current.borrow().addresses,
        set(&["203.0.113.5", "203.0.113.200"])
    );
    context.exit(Exit::Stop).await;

    let (_restarted, mut server, current) = start(&file, "203.0.113.0/25");
    let _unanswered = server.list().await;
    assert_eq!(current.borrow().addresses, None);
    sleep(Duration::from_secs(4)).await;
    assert_eq!(current.borrow().addresses, set(&["203.0.113.5"]));
}
