//! The loop with a fake table, a fake kernel and a paused clock.

use std::mem::take;
use std::net::Ipv4Addr;

use egress::{ApiService, EXCLUDE_ANNOTATION, Treatment};
use netlink::nft::Fingerprint;
use nix::errno::Errno;
use node_api::trust::EncryptionCause;
use parking_lot::Mutex;
use policy::SelectedAddress;
use serde_json::json;
use tokio::sync::oneshot;

use super::*;
use crate::egress::table::TABLE;
use crate::load_balancer::holders::Holder;
use crate::nft::fake::{FakeTable, Write};
use crate::overlay::plan::{Path, PeerPaths};

/// The time in which the loop does all that needs no timer.
const MOMENT: Duration = Duration::from_millis(10);
const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 200));
const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 32, 1, 2));
const REMOTE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 32, 2, 2));
const LINK: u32 = 2;
const SLOT: u8 = 200;
const FORWARD: Treatment = Treatment::Forward {
    address: ADDRESS,
    slot: SLOT,
};

/// Clones share their state.
#[derive(Clone, Default)]
struct FakeKernel {
    state: Arc<Mutex<KernelState>>,
    route_drift: Arc<Notify>,
}

#[derive(Default)]
struct KernelState {
    gateways: BTreeMap<IpAddr, Gateway>,
    rejects_routes: bool,
    ended: ChangedPods,
}

impl EgressKernel for FakeKernel {
    fn write_routes(&mut self, gateways: &BTreeMap<IpAddr, Gateway>) -> netlink::Result<()> {
        let mut state = self.state.lock();
        if state.rejects_routes {
            return Err(netlink::Error::Kernel {
                verb: "create",
                object: "route".into(),
                errno: Errno::EINVAL,
                text: None,
            });
        }
        state.gateways.clone_from(gateways);
        Ok(())
    }

    async fn route_drift(&mut self, _: Option<&BTreeMap<IpAddr, Gateway>>) {
        self.route_drift.notified().await;
    }

    fn end_connections(&mut self, pods: ChangedPods, _: ExemptDestinations) {
        self.state.lock().ended.extend(pods);
    }
}

struct Node {
    state: State,
    table: FakeTable,
    table_drift: Arc<Notify>,
    kernel: FakeKernel,
}

impl Node {
    /// A node that knows its LAN and the Nodes, but no Services or pods.
    async fn start(table: FakeTable) -> Self {
        let pool = json!({"name": "lan", "addresses": ["192.0.2.200/30"]});
        let load_balancer = json!({"egress": true, "pools": [pool]});
        let config = Config {
            cluster_cidrs: vec!["10.32.0.0/16".parse().unwrap()],
            load_balancer: serde_json::from_value(load_balancer).unwrap(),
            ..Config::default()
        };
        let node = Self {
            state: State::new(&config, &[]),
            table,
            table_drift: Arc::default(),
            kernel: FakeKernel::default(),
        };
        let has_table = node.table.content().is_some();
        let drift = Arc::clone(&node.table_drift);
        let event_loop =
            EgressLoop::new(&config, &node.state, node.table.clone(), drift, has_table);
        tokio::spawn(event_loop.run(node.kernel.clone()));
        let nodes = node.state.output::<NodeFacts>();
        nodes.send_modify(|nodes| nodes.origin = Origin::ApiServer);
        node.hold(&[]).await;
        node
    }

    /// A node that forwards its pod to the holder.
    async fn with_rules_applied() -> Self {
        let node = Self::start(FakeTable::new(TABLE)).await;
        node.select(&[LOCAL, REMOTE], "").await;
        assert_eq!(node.table.writes(), [Write::Replace, Write::Patch]);
        assert_eq!(node.ended(), [(LOCAL, Some(FORWARD))]);
        node
    }

    async fn hold(&self, held: &[IpAddr]) {
        let lans = Lans::on_link(LINK, "192.0.2.11/24".parse().unwrap(), held);
        self.state.output().send_replace(Some(lans));
        sleep(MOMENT).await;
    }

    /// Publishes a Service with these pods and this list of exclusions.
    async fn select(&self, pods: &[IpAddr], exclusions: &str) {
        let annotations = json!({egress::ANNOTATION: "true", EXCLUDE_ANNOTATION: exclusions});
        let object = json!({
            "metadata": {"namespace": "shop", "name": "mail", "annotations": annotations},
            "spec": {"type": "LoadBalancer", "selector": {"app": "mail"}},
            "status": {"loadBalancer": {"ingress": [{"ip": ADDRESS}]}},
        });
        let object: ApiService = serde_json::from_value(object).unwrap();
        let service = object.into_model().unwrap();
        let pods = pods.iter().map(|&address| SelectedAddress {
            address,
            is_local: address == LOCAL,
        });
        let selections = [(service.selector.clone().unwrap(), pods.collect())].into();
        self.state
            .output()
            .send_replace(SelectedPods(Some(selections)));
        self.state.output().send_replace(AnnotatedServices {
            services: Some(vec![service]),
            problem: None,
            are_current: true,
        });
        sleep(MOMENT).await;
    }

    /// Queues a plugin, and returns the channel for its reply.
    async fn add_pod(&self) -> oneshot::Receiver<()> {
        let (sender, reply) = oneshot::channel();
        self.state.queue().send(WaitingPod(sender)).await.unwrap();
        sleep(MOMENT).await;
        reply
    }

    /// Takes the pods whose connections have been checked since the last call.
    fn ended(&self) -> Vec<(IpAddr, Option<Treatment>)> {
        let ended = take(&mut self.kernel.state.lock().ended).into_iter();
        ended
            .map(|(pod, handling)| (pod, handling.map(|it| it.treatment)))
            .collect()
    }

    fn has_route(&self) -> bool {
        let gateway = Gateway {
            slot: SLOT,
            link: LINK,
        };
        self.kernel.state.lock().gateways.get(&ADDRESS) == Some(&gateway)
    }

    fn report(&self) -> EgressReport {
        self.state.watch::<EgressReport>().borrow().clone()
    }

    /// The kernel's table as the next daemon finds it.
    async fn restart(self) -> Self {
        // Without its LANs, the old loop writes nothing more.
        self.state.output::<Option<Lans>>().send_replace(None);
        self.table.tamper(|_| {});
        Self::start(self.table).await
    }

    fn content(&self) -> Fingerprint {
        self.table.content().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn restart_keeps_the_table_and_new_pods_wait_for_a_plan() {
    let node = Node::with_rules_applied().await.restart().await;
    let mut reply = node.add_pod().await;
    sleep(CATCH_UP * 2).await;
    assert!(reply.try_recv().is_err());
    assert!(node.report().problem.is_some());
    node.select(&[LOCAL, REMOTE], "").await;
    assert_eq!(reply.try_recv(), Ok(()));
    assert_eq!(node.report().problem, None);
    assert_eq!(node.table.writes(), []);
    assert_eq!(node.ended(), []);
}

#[tokio::test(start_paused = true)]
async fn pod_deselected_during_a_restart_loses_its_connections() {
    let node = Node::with_rules_applied().await.restart().await;
    node.select(&[], "").await;
    assert_eq!(node.table.writes(), [Write::Replace]);
    assert_eq!(node.ended(), [(LOCAL, None)]);
}

#[tokio::test(start_paused = true)]
async fn failover_changes_treatments_routes_and_counts() {
    let node = Node::with_rules_applied().await;
    let counts = |translated, forwarded| TreatmentCounts {
        translated,
        forwarded,
        refused: 0,
    };
    assert!(node.has_route());
    assert_eq!(node.report().treatments, counts(0, 1));

    node.hold(&[ADDRESS]).await;
    let translate = Some(Treatment::Translate(ADDRESS));
    assert_eq!(node.ended(), [(LOCAL, translate), (REMOTE, translate)]);
    assert!(!node.has_route());
    assert_eq!(node.report().treatments, counts(2, 0));

    node.hold(&[]).await;
    assert_eq!(node.ended(), [(LOCAL, Some(FORWARD)), (REMOTE, None)]);
    assert!(node.has_route());
    assert_eq!(node.table.writes(), [Write::Patch, Write::Patch]);
}

#[tokio::test(start_paused = true)]
async fn changed_exclusions_are_patched_and_leave_nothing_behind() {
    let node = Node::with_rules_applied().await;
    let original = node.content();
    for exclusions in ["172.20.0.0/24", "172.21.0.0/24", ""] {
        node.select(&[LOCAL, REMOTE], exclusions).await;
        assert_eq!(node.table.writes(), [Write::Patch]);
        assert_eq!(node.ended(), [(LOCAL, Some(FORWARD))]);
        assert_eq!(node.content() == original, exclusions.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn new_pod_waits_until_a_failed_write_is_repeated() {
    let node = Node::with_rules_applied().await;
    node.table.drift();
    // Both the rewrite in place and the replacement fail.
    node.table.fail_writes(2);
    let mut reply = node.add_pod().await;
    assert!(reply.try_recv().is_err());
    assert!(node.report().problem.is_some());
    sleep(RETRY_DELAY).await;
    assert_eq!(reply.try_recv(), Ok(()));
    assert_eq!(node.report().problem, None);
}

#[tokio::test(start_paused = true)]
async fn new_pod_waits_a_limited_time_for_outdated_services() {
    let node = Node::with_rules_applied().await;
    let services = node.state.output::<AnnotatedServices>();
    services.send_modify(|services| services.are_current = false);
    let mut reply = node.add_pod().await;
    sleep(CATCH_UP - RETRY_DELAY).await;
    assert!(reply.try_recv().is_err());
    sleep(RETRY_DELAY * 2).await;
    assert_eq!(reply.try_recv(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn flushed_table_is_restored_and_connections_are_checked() {
    let node = Node::with_rules_applied().await;
    let original = node.content();
    node.table.drift();
    node.table_drift.notify_one();
    sleep(MOMENT).await;
    assert!(node.content() == original);
    assert_eq!(node.ended(), [(LOCAL, Some(FORWARD))]);
}

#[tokio::test(start_paused = true)]
async fn rejected_route_is_retried_and_delays_no_pod() {
    let node = Node::with_rules_applied().await;
    *node.kernel.state.lock() = KernelState {
        rejects_routes: true,
        ..KernelState::default()
    };
    node.kernel.route_drift.notify_one();
    assert_eq!(node.add_pod().await.try_recv(), Ok(()));
    assert!(node.report().route_error.is_some());
    node.kernel.state.lock().rejects_routes = false;
    sleep(RETRY_DELAY).await;
    assert!(node.has_route());
    assert_eq!(node.report().route_error, None);
}

#[tokio::test(start_paused = true)]
async fn no_packet_passes_between_this_node_and_an_encrypted_peer() {
    let node = Node::with_rules_applied().await;
    let paths = PeerPaths {
        paths: vec![("10.32.2.0/24".parse().unwrap(), Path::Wireguard)],
        encryption_cause: Some(EncryptionCause::PeerIsExposed),
        ..PeerPaths::default()
    };
    let overlay = node.state.output::<OverlayReport>();
    overlay.send_modify(|report| report.peers = Arc::new([("n2".into(), paths.into())].into()));
    for (holder, treatment) in [("n2", Treatment::Refuse), ("n3", FORWARD)] {
        let holders = Holders([(ADDRESS, Holder::Node(holder.into()))].into());
        node.state.output().send_replace(holders);
        sleep(MOMENT).await;
        assert_eq!(node.ended(), [(LOCAL, Some(treatment))]);
        let problems = &node.report().services[0].problems;
        assert_eq!(problems.is_empty(), treatment == FORWARD);
    }
    node.hold(&[ADDRESS]).await;
    assert_eq!(node.ended(), [(LOCAL, Some(Treatment::Translate(ADDRESS)))]);
}
