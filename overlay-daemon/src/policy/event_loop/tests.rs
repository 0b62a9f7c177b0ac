//! The loop with a fake table and a paused clock.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_client::ErrorKind;
use netlink::conntrack::Connection;
use nix::errno::Errno;
use node_host::tables::POLICY_TABLE;
use parking_lot::Mutex;
use policy::{Changes, Decision, Protocol, RuleSet};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{interval, sleep};

use super::*;
use crate::core::Context;
use crate::nft::fake::{FakeTable, Write};
use crate::policy::enforcer::Enforcer;
use crate::policy::inventory::MIRROR_GRACE;
use crate::policy::new_pod::{AdmissionRequest, NewPod};
use crate::policy::objects::{ApiClusterPolicy, ApiPod, ApiPolicy, Watched};

const SERVER: &str = "10.0.1.2";
const CLIENT: &str = "10.0.2.2";
const STRANGER: &str = "10.0.2.3";

/// Records the rules of each call that may end connections.
#[derive(Clone, Default)]
struct FakeHost(Arc<Mutex<Vec<RuleSet>>>);

impl Host for FakeHost {
    fn end_refused(&mut self, changes: Option<&Changes>, rules: &RuleSet) {
        if changes.is_none_or(|changes| changes.may_end_connections(rules)) {
            self.0.lock().push(rules.clone());
        }
    }

    fn end_refused_udp(&mut self, _: &[Connection], _: &RuleSet) {}

    fn hold_answers(&mut self, _: BTreeSet<IpAddr>) -> Option<String> {
        None
    }

    fn read_answers(&self) {}

    fn maintain(&mut self) -> usize {
        0
    }
}

struct Daemon {
    enforcer: Enforcer,
    table: FakeTable,
    host: FakeHost,
    /// The pods that the loop has queued for the notifier.
    repeated: mpsc::Receiver<NewPod>,
    needed_scope: watch::Receiver<Option<PodScope>>,
    context: Context,
    directory: TempDir,
}

impl Daemon {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        // Without this file, the loop would read the leases of the host.
        std::fs::write(directory.path().join("pods.json"), "{}").unwrap();
        let config = Config {
            cluster_cidrs: vec!["10.0.0.0/16".parse().unwrap()],
            network: "without-leases".into(),
            run_dir: directory.path().into(),
            state_dir: directory.path().into(),
            ..Config::default()
        };
        let mut context = Context::new(config.clone(), &[]);
        let (table, host) = (FakeTable::new(POLICY_TABLE), FakeHost::default());
        let (new_pods, repeated) = mpsc::channel(8);
        let event_loop = EventLoop::new(
            &config,
            &context.state,
            table.clone(),
            host.clone(),
            new_pods,
        );
        let needed_scope = event_loop.needed_scope();
        let (inputs, receiver) = mpsc::unbounded_channel();
        context.spawn_endless(event_loop.run(receiver, interval(MAINTENANCE_INTERVAL)));
        let enforcer = Enforcer {
            has_egress: false,
            inputs,
            state: context.state.watch(),
            new_pods: mpsc::channel(1).0,
        };
        enforcer.send(PolicyInput::PodCidrs(vec!["10.0.1.0/24".parse().unwrap()]));
        Self {
            enforcer,
            table,
            host,
            repeated,
            needed_scope,
            context,
            directory,
        }
    }

    /// With one local pod and no policy.
    async fn with_rules_applied() -> Self {
        let daemon = Self::start();
        daemon.sync_policies();
        daemon.set_pod("server", "n1", SERVER, Some(5));
        daemon.sync(WatchedKind::Pods, PodScope::Node);
        daemon.describe().await;
        assert_eq!(daemon.table.writes(), [Write::Replace]);
        daemon
    }

    fn send(&self, source: WatchedKind, event: WatchEvent) {
        self.enforcer.send(PolicyInput::Watch { source, event });
    }

    fn sync(&self, source: WatchedKind, scope: PodScope) {
        self.send(source, WatchEvent::Synced { scope, version: 1 });
    }

    fn sync_policies(&self) {
        for source in [
            WatchedKind::Namespaces,
            WatchedKind::Policies,
            WatchedKind::ClusterPolicies,
        ] {
            self.sync(source, PodScope::Cluster);
        }
    }

    fn set<T: Watched + serde::Serialize>(&self, id: &str, object: Value, version: Option<u64>) {
        let id = Arc::from(id);
        // As the journal returns it.
        let stored = json!(serde_json::from_value::<T>(object).unwrap());
        let object = serde_json::from_value::<T>(stored)
            .unwrap()
            .convert(&id, "n1");
        self.send(
            T::SOURCE,
            WatchEvent::Set {
                id,
                object,
                version,
            },
        );
    }

    fn set_pod(&self, name: &str, node: &str, address: &str, version: Option<u64>) {
        let object = json!({
            "metadata": {"namespace": "x", "name": name, "labels": {"app": name}},
            "spec": {"nodeName": node},
            "status": {"podIPs": [{"ip": address}]},
        });
        self.set::<ApiPod>(name, object, version);
    }

    fn set_policy(&self, ingress: Value) {
        let object =
            json!({"metadata": {"namespace": "x", "name": "p"}, "spec": {"ingress": ingress}});
        self.set::<ApiPolicy>("x/p", object, Some(10));
    }

    fn allow_client(&self) {
        self.set_policy(json!([{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]));
    }

    fn list_all_pods(&self) {
        self.send(WatchedKind::Pods, WatchEvent::Listing(PodScope::Cluster));
        self.set_pod("client", "n2", CLIENT, None);
        self.set_pod("stranger", "n2", STRANGER, None);
        self.sync(WatchedKind::Pods, PodScope::Cluster);
    }

    fn fail(&self, source: WatchedKind, kind: ErrorKind, times: usize) {
        for _ in 0..times {
            let message = format!("{kind:?}");
            self.send(source, WatchEvent::Failed { kind, message });
        }
    }

    /// Also waits for the round with the previous inputs.
    async fn describe(&self) -> Description {
        self.enforcer.describe().await.unwrap()
    }

    async fn state(&self) -> PolicyState {
        self.describe().await;
        self.enforcer.state.borrow().clone().unwrap()
    }

    async fn decide(&self, source: &str) -> Decision {
        decide(&self.describe().await.rules, source)
    }

    fn knows(&self, address: &str) -> bool {
        self.table.has_element("known4", &ip(address).into())
    }
}

fn ip(address: &str) -> IpAddr {
    address.parse().unwrap()
}

fn decide(rules: &RuleSet, source: &str) -> Decision {
    rules.decide(ip(source), ip(SERVER), Some(Protocol::Tcp), Some(80))
}

fn is_pending(decision: &Decision) -> bool {
    matches!(decision, Decision::Pending { .. })
}

fn new_pod(uid: &str, address: &str) -> NewPod {
    NewPod {
        uid: uid.into(),
        addresses: vec![ip(address)],
    }
}

fn request(uid: &str, address: &str) -> AdmissionRequest {
    AdmissionRequest {
        pod: new_pod(uid, address),
        namespace: "x".into(),
        name: uid.into(),
    }
}

#[tokio::test(start_paused = true)]
async fn the_policies_choose_the_first_scope_and_nothing_is_written_before_the_pods() {
    let daemon = Daemon::start();
    daemon.allow_client();
    daemon.sync(WatchedKind::Policies, PodScope::Cluster);
    daemon.describe().await;
    assert_eq!(*daemon.needed_scope.borrow(), None);
    daemon.sync_policies();
    daemon.set_pod("server", "n1", SERVER, None);
    assert!(daemon.state().await.problem.is_some());
    assert_eq!(*daemon.needed_scope.borrow(), Some(PodScope::Cluster));
    assert_eq!(daemon.table.writes(), []);
    daemon.list_all_pods();
    assert_eq!(daemon.state().await.problem, None);
    assert_eq!(daemon.table.writes(), [Write::Replace]);
    assert!(daemon.decide(CLIENT).await.is_allowed());
}

#[tokio::test(start_paused = true)]
async fn a_missing_overlay_is_not_blamed_on_the_api_server() {
    let daemon = Daemon::with_rules_applied().await;
    daemon.enforcer.send(PolicyInput::PodCidrs(Vec::new()));
    let problem = daemon.state().await.problem.unwrap();
    assert!(problem.contains("overlay"), "{problem}");
}

#[tokio::test(start_paused = true)]
async fn pods_of_another_network_do_not_count_as_isolated() {
    let daemon = Daemon::with_rules_applied().await;
    daemon.set_policy(json!([]));
    assert_eq!(daemon.state().await.isolated_pods, 1);
    publish(&daemon.context.state.output(), PodNetwork::Delegated);
    assert_eq!(daemon.state().await.isolated_pods, 0);
}

#[tokio::test(start_paused = true)]
async fn the_first_selector_policy_is_provisional_until_all_pods_are_listed() {
    let daemon = Daemon::with_rules_applied().await;
    let before = daemon.describe().await;
    assert_eq!(
        (before.pod_scope, before.versions.pods),
        (PodScope::Node, 5)
    );
    daemon.allow_client();
    let state = daemon.state().await;
    assert!(state.provisional && state.problem.is_none(), "{state:?}");
    assert_eq!(daemon.table.writes(), [Write::Patch]);
    assert_eq!(*daemon.needed_scope.borrow(), Some(PodScope::Cluster));
    daemon.send(WatchedKind::Pods, WatchEvent::Listing(PodScope::Cluster));
    assert!(is_pending(&daemon.decide(STRANGER).await));
    let during = daemon.describe().await;
    assert_eq!(
        (during.pod_scope, during.versions.pods),
        (PodScope::Cluster, 0)
    );
    assert!(during.versions.network_policies < 10);

    daemon.list_all_pods();
    assert!(daemon.decide(CLIENT).await.is_allowed());
    assert_eq!(daemon.describe().await.versions.network_policies, 10);
    let revocations = daemon.host.0.lock().clone();
    assert!(
        revocations
            .iter()
            .all(|rules| !decide(rules, CLIENT).is_refused())
    );
    assert!(decide(revocations.last().unwrap(), STRANGER).is_refused());
}

#[tokio::test(start_paused = true)]
async fn remote_pods_are_incomplete_from_the_start_of_a_narrow_list() {
    let daemon = Daemon::with_rules_applied().await;
    daemon.list_all_pods();
    daemon.send(WatchedKind::Pods, WatchEvent::Listing(PodScope::Node));
    daemon.allow_client();
    assert!(daemon.state().await.provisional);
}

#[tokio::test(start_paused = true)]
async fn drift_is_repaired_to_the_content_that_the_patches_gave() {
    let daemon = Daemon::with_rules_applied().await;
    daemon.allow_client();
    daemon.describe().await;
    daemon.list_all_pods();
    daemon.describe().await;
    sleep(MAINTENANCE_INTERVAL * 3).await;
    assert_eq!(daemon.table.writes(), [Write::Patch, Write::Patch]);
    let patched = daemon.table.content();
    daemon.table.drift();
    daemon.enforcer.send(PolicyInput::Drift);
    daemon.describe().await;
    assert_eq!(daemon.table.writes(), [Write::Replace]);
    assert_eq!(daemon.table.content(), patched);
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_is_a_problem_and_is_repeated_without_an_input() {
    let daemon = Daemon::with_rules_applied().await;
    daemon.table.fail_writes(3);
    daemon.set_policy(json!([]));
    let description = daemon.describe().await;
    assert!(description.versions.network_policies < 10);
    let problem = || daemon.enforcer.state.borrow().clone().unwrap().problem;
    assert!(problem().is_some());
    sleep(RETRY_DELAY * 5 / 2).await;
    assert_eq!(problem(), None);
    assert_eq!(daemon.table.writes(), [Write::Replace]);
}

#[tokio::test(start_paused = true)]
async fn a_kernel_that_cannot_change_or_log_packets_gets_other_rules() {
    let daemon = Daemon::with_rules_applied().await;
    let complete = daemon.table.content();
    for errno in [Errno::EPERM, Errno::ENOENT] {
        daemon.table.fail_writes_with(1, errno);
        daemon.table.drift();
        assert_eq!(daemon.state().await.problem, None);
        assert_eq!(daemon.table.writes(), [Write::Replace]);
        assert_ne!(daemon.table.content(), complete);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_admitted_after_its_report_and_a_successful_write() {
    let daemon = Daemon::with_rules_applied().await;
    let admit = || daemon.enforcer.admit(request("new", "10.0.1.3"));
    let error = admit().await.unwrap_err().to_string();
    assert!(error.contains("has not reported this pod"), "{error}");
    daemon.fail(WatchedKind::Pods, ErrorKind::Unreachable, 3);
    let error = admit().await.unwrap_err().to_string();
    assert!(error.ends_with("to the daemon yet: Unreachable"), "{error}");
    let report = async {
        sleep(Duration::from_secs(20)).await;
        assert!(!daemon.knows("10.0.1.3"));
        daemon.table.fail_writes(2);
        daemon.set_pod("new", "n1", "", Some(6));
    };
    let admission = async {
        admit().await.unwrap();
        assert!(daemon.knows("10.0.1.3"));
    };
    tokio::join!(admission, report);
}

#[tokio::test(start_paused = true)]
async fn only_a_lasting_rejection_of_the_pod_watch_stops_new_pods() {
    let daemon = Daemon::with_rules_applied().await;
    daemon.fail(WatchedKind::Namespaces, ErrorKind::Forbidden, 10);
    daemon.fail(WatchedKind::Pods, ErrorKind::Unreachable, 100);
    daemon.fail(WatchedKind::Pods, ErrorKind::Forbidden, 2);
    let state = daemon.state().await;
    assert!(
        state.outdated.is_some() && state.problem.is_none(),
        "{state:?}"
    );
    daemon.fail(WatchedKind::Pods, ErrorKind::Forbidden, 1);
    assert_eq!(daemon.state().await.problem.as_deref(), Some("Forbidden"));
    daemon.send(WatchedKind::Pods, WatchEvent::Recovered);
    assert_eq!(daemon.state().await.problem, None);
}

#[tokio::test(start_paused = true)]
async fn forbidden_cluster_policies_do_not_stop_the_others() {
    let daemon = Daemon::start();
    for source in [
        WatchedKind::Namespaces,
        WatchedKind::Policies,
        WatchedKind::Pods,
    ] {
        daemon.sync(source, PodScope::Cluster);
    }
    assert!(daemon.state().await.problem.is_some());
    daemon.fail(WatchedKind::ClusterPolicies, ErrorKind::Forbidden, 1);
    assert_eq!(daemon.state().await.problem, None);
}

#[tokio::test(start_paused = true)]
async fn a_restored_etcd_lowers_the_versions() {
    let daemon = Daemon::with_rules_applied().await;
    daemon.send(WatchedKind::Pods, WatchEvent::Restored);
    daemon.sync(WatchedKind::Pods, PodScope::Node);
    assert_eq!(daemon.describe().await.versions.pods, 1);
}

#[tokio::test(start_paused = true)]
async fn cached_objects_are_enforced_within_their_pod_scope() {
    for scope in [PodScope::Cluster, PodScope::Node] {
        let daemon = Daemon::start();
        daemon.allow_client();
        daemon.set_pod("server", "n1", SERVER, None);
        for source in WatchedKind::ALL {
            daemon.send(source, WatchEvent::Stored(scope));
        }
        assert_eq!(daemon.state().await.problem, None);
        let decision = daemon.decide(STRANGER).await;
        assert!(if scope == PodScope::Node {
            is_pending(&decision)
        } else {
            decision.is_refused()
        });
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_node_of_a_pod_can_notify_its_new_sandbox() {
    let daemon = Daemon::with_rules_applied().await;
    daemon.allow_client();
    daemon.list_all_pods();
    for (node, is_accepted) in [("n3", false), ("n2", true)] {
        daemon.enforcer.send(PolicyInput::RemotePods {
            node: node.into(),
            pods: vec![new_pod("client", STRANGER), new_pod("unknown", STRANGER)],
        });
        assert_eq!(daemon.decide(STRANGER).await.is_allowed(), is_accepted);
        assert_eq!(daemon.decide(CLIENT).await.is_refused(), is_accepted);
    }
}

#[tokio::test(start_paused = true)]
async fn a_remote_static_pod_outlasts_its_mirror_pod_only_for_a_while() {
    const UID: &str = "0f3c6a1e9b7d4c2a8e5f0a1b2c3d4e5f";
    let daemon = Daemon::with_rules_applied().await;
    daemon.allow_client();
    daemon.sync(WatchedKind::Pods, PodScope::Cluster);
    for addresses in [json!([{"ip": CLIENT}]), json!([])] {
        let mirror = json!({
            "metadata": {"namespace": "x", "name": "client-n2", "labels": {"app": "client"}},
            "spec": {"nodeName": "n2"},
            "status": {"podIPs": addresses},
        });
        daemon.set::<ApiPod>(UID, mirror, None);
        sleep(MIRROR_GRACE * 2).await;
        let (id, version) = (UID.into(), None);
        daemon.send(WatchedKind::Pods, WatchEvent::Remove { id, version });
        sleep(MIRROR_GRACE / 2).await;
        assert!(daemon.decide(CLIENT).await.is_allowed());
    }
    sleep(MIRROR_GRACE).await;
    assert!(daemon.decide(CLIENT).await.is_refused());
}

#[tokio::test(start_paused = true)]
async fn pod_bypasses_the_rules_only_until_a_policy_selects_it() {
    let daemon = Daemon::with_rules_applied().await;
    let bypasses = || daemon.table.has_element("unselected4", &ip(SERVER).into());
    assert!(bypasses());
    daemon.set_policy(json!([]));
    daemon.describe().await;
    assert_eq!(daemon.table.writes(), [Write::Patch]);
    assert!(!bypasses());

    // The prefilters would miss a pod outside the node's range.
    daemon.set_pod("stray", "n1", "10.9.0.2", Some(6));
    daemon.describe().await;
    assert_eq!(daemon.table.writes(), [Write::Replace]);
}

#[tokio::test(start_paused = true)]
async fn only_invalid_rules_of_cluster_policies_become_notices() {
    let daemon = Daemon::with_rules_applied().await;
    daemon.set_policy(json!([{"ports": [{"port": 0}]}]));
    let spec = json!({"tier": "Other", "subject": {"namespaces": {}}});
    let policy = json!({"metadata": {"name": "c"}, "spec": spec});
    daemon.set::<ApiClusterPolicy>("c", policy, None);
    let cause = r#"spec.tier: unknown tier "Other"; use "Admin" or "Baseline""#;
    let invalid = daemon.state().await.invalid;
    assert_eq!(invalid.len(), 2);
    assert_eq!(invalid[0], format!("ClusterNetworkPolicy/c: {cause}"));
    let notices = daemon.context.state.watch::<PolicyNotices>();
    let PolicyNotices(notices) = &*notices.borrow();
    assert_eq!(notices.len(), 1);
    assert_eq!((&*notices[0].object, &*notices[0].message), ("c", cause));
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_of_the_admitted_pods_is_repeated_without_an_input() {
    let daemon = Daemon::with_rules_applied().await;
    let file = daemon.directory.path().join("pods.json");
    std::fs::remove_file(&file).unwrap();
    std::fs::create_dir(&file).unwrap();
    daemon
        .enforcer
        .admit(request("server", SERVER))
        .await
        .unwrap();
    sleep(MAINTENANCE_INTERVAL * 3 / 2).await;
    std::fs::remove_dir(&file).unwrap();
    sleep(MAINTENANCE_INTERVAL).await;
    assert_eq!(AdmittedPods::read("", file).pods["server"], [ip(SERVER)]);
}

#[tokio::test(start_paused = true)]
async fn a_notification_is_repeated_until_the_status_has_the_address() {
    const NEW: &str = "10.0.1.3";
    let mut daemon = Daemon::with_rules_applied().await;
    daemon.set_pod("stray", "n1", "10.9.0.2", Some(6));
    // The status of each pod still has the address of its previous sandbox.
    for (uid, address) in [("server", NEW), ("stray", "10.9.0.3")] {
        daemon.enforcer.admit(request(uid, address)).await.unwrap();
    }
    sleep(MAINTENANCE_INTERVAL / 2).await;
    while daemon.repeated.try_recv().is_ok() {}
    for _ in 0..2 {
        sleep(MAINTENANCE_INTERVAL).await;
        assert_eq!(daemon.repeated.try_recv(), Ok(new_pod("server", NEW)));
        assert!(daemon.repeated.is_empty());
    }
    daemon.set_pod("server", "n1", NEW, Some(7));
    sleep(MAINTENANCE_INTERVAL).await;
    assert!(daemon.repeated.is_empty());
}
