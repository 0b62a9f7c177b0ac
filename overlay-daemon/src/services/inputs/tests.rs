//! The inputs with an API server in memory and a paused clock.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use k8s_client::testing::{Exchange, Server};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{Instant, timeout_at};

use super::*;
use crate::core::Context;

const MOMENT: Duration = Duration::from_millis(100);
/// A first list is overdue after three seconds.
const UNTIL_OVERDUE: Duration = Duration::from_secs(4);

struct Node {
    _directory: TempDir,
    context: Context,
    server: Server,
    /// The last request for each resource, such as `services`.
    requests: HashMap<String, Exchange>,
    addresses: watch::Sender<Vec<Address>>,
    inputs: ClusterInputs,
    compiler: Compiler,
}

impl Node {
    /// The setting `services` is off, so that the store needs no slices.
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let config = Config {
            state_dir: directory.path().into(),
            ..Config::default()
        };
        let context = Context::new(config.clone(), &[]);
        let (server, client) = Server::http2();
        let addresses = watch::Sender::<Vec<Address>>::default();
        let inputs = ClusterInputs::new(config, &context.state, &client, addresses.subscribe());
        Self {
            _directory: directory,
            context,
            server,
            requests: HashMap::new(),
            addresses,
            inputs,
            compiler: Compiler::default(),
        }
    }

    /// Follows the inputs as the loop does, and returns whether they are complete.
    async fn follow(&mut self, duration: Duration) -> bool {
        let end = Instant::now() + duration;
        while timeout_at(end, self.inputs.changed()).await.is_ok() {
            self.inputs.apply(&mut self.compiler);
        }
        self.inputs.apply(&mut self.compiler)
    }

    async fn request(&mut self, resource: &str) -> Exchange {
        while !self.requests.contains_key(resource) {
            let request = self.server.request().await;
            let name = request.head.uri.path().rsplit('/').next().unwrap();
            self.requests.insert(name.to_owned(), request);
        }
        self.requests.remove(resource).unwrap()
    }

    async fn list_services(&mut self) {
        let service = json!({"metadata": {"namespace": "x", "name": "web"}, "spec": {"clusterIP": "10.96.0.1"}});
        self.request("services").await.items(10, &[service]);
    }

    async fn list_cidrs(&mut self) {
        let cidrs = [
            service_cidr("a", "10.97.0.0/16"),
            service_cidr("b", "10.96.0.0/16"),
        ];
        self.request("servicecidrs").await.items(10, &cidrs);
    }

    fn set_nodes(&self, origin: Origin) {
        self.context
            .state
            .output::<NodeFacts>()
            .send_modify(|nodes| {
                nodes.origin = origin;
                nodes.own.primary_addresses = vec![IpAddr::from([192, 0, 2, 1])];
            });
    }

    fn set_addresses(&self) {
        self.addresses.send_replace(vec![Address {
            index: 2,
            network: network("192.0.2.1/24"),
            tentative: false,
            duplicate: false,
            secondary: false,
            deprecated: false,
            permanent: true,
        }]);
    }
}

fn network(text: &str) -> IpNetwork {
    text.parse().unwrap()
}

fn service_cidr(name: &str, cidr: &str) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": "10"}, "spec": {"cidrs": [cidr]}})
}

#[tokio::test(start_paused = true)]
async fn inputs_are_complete_only_with_all_four_parts() {
    for last in 0..4 {
        let mut node = Node::start();
        for part in (0..4).filter(|part| *part != last).chain([last]) {
            assert!(!node.follow(MOMENT).await, "{part} of {last}");
            match part {
                0 => node.list_services().await,
                1 => node.list_cidrs().await,
                2 => node.set_nodes(Origin::Disk),
                _ => node.set_addresses(),
            }
        }
        assert!(node.follow(MOMENT).await);
        assert!(node.compiler.services().contains_key("x/web"));
        let environment = node.compiler.next_environment_mut();
        assert_eq!(environment.node_addresses, [IpAddr::from([192, 0, 2, 1])]);
        assert_eq!(environment.subnets, [network("192.0.2.1/24")]);
        let cidrs = ["10.96.0.0/16", "10.97.0.0/16"].map(network);
        assert_eq!(environment.service_cidrs, cidrs);
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_service_cidr_leaves_the_environment() {
    let mut node = Node::start();
    node.set_nodes(Origin::ApiServer);
    node.set_addresses();
    node.list_cidrs().await;
    node.follow(MOMENT).await;
    let watch = node.request("servicecidrs").await.open();
    watch.event("DELETED", &service_cidr("a", "10.97.0.0/16"));
    node.follow(MOMENT).await;
    let environment = node.compiler.next_environment_mut();
    assert_eq!(environment.service_cidrs, [network("10.96.0.0/16")]);
}

#[tokio::test(start_paused = true)]
async fn failed_list_is_the_problem() {
    let mut node = Node::start();
    node.follow(MOMENT).await;
    assert_eq!(node.inputs.problem(), None);
    node.request("services").await.refuse(403);
    node.follow(MOMENT).await;
    assert!(node.inputs.problem().is_some());
}

#[tokio::test(start_paused = true)]
async fn overdue_lists_without_journals_leave_the_inputs_incomplete() {
    let mut node = Node::start();
    node.set_addresses();
    node.set_nodes(Origin::Overdue);
    assert!(!node.follow(UNTIL_OVERDUE).await);
    node.list_services().await;
    node.list_cidrs().await;
    assert!(!node.follow(MOMENT).await);
    node.set_nodes(Origin::ApiServer);
    assert!(node.follow(MOMENT).await);
}
