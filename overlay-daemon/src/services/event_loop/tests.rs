//! The loop with fake inputs, a fake table, a fake kernel and a paused clock.

use std::collections::BTreeSet;
use std::path::Path;

use netlink::nft::IpFamily::{Ipv4, Ipv6};
use node_api::status::ServicesState;
use node_host::tables::SERVICES_TABLE;
use serde_json::json;
use services::{Frontend, Protocol};
use tempfile::tempdir;
use tokio::time::sleep;

use super::*;
use crate::core::{Context, Exit};
use crate::kube::notices::Notice;
use crate::membership::NodeFacts;
use crate::nft::fake::{FakeTable, Write};
use crate::services::fake::{Call, FakeKernel, TestService, flow, frontend};
use crate::services::{Services, sets};

/// The time in which the loop does all that needs no timer.
const MOMENT: Duration = Duration::from_millis(10);
/// Two of these pass a timer of one second, and one does not.
const MOST_OF_A_SECOND: Duration = Duration::from_millis(600);

#[derive(Default)]
struct Objects {
    /// Later versions of a Service replace earlier ones.
    services: Vec<TestService>,
    is_complete: bool,
    problem: Option<Problem>,
}

struct FakeInputs {
    objects: watch::Receiver<Objects>,
    /// The number of Services in `objects` that the compiler has got.
    applied: usize,
    nodes: watch::Receiver<NodeFacts>,
}

impl ServiceInputs for FakeInputs {
    async fn changed(&mut self) {
        // The node has been dropped.
        if self.objects.changed().await.is_err() {
            pending::<()>().await;
        }
    }

    fn apply(&mut self, compiler: &mut Compiler) -> bool {
        let objects = self.objects.borrow();
        for service in &objects.services[self.applied..] {
            service.apply(compiler);
        }
        self.applied = objects.services.len();
        objects.is_complete
    }

    fn problem(&self) -> Option<Problem> {
        self.objects.borrow().problem.clone()
    }

    fn nodes(&self) -> &watch::Receiver<NodeFacts> {
        &self.nodes
    }
}

struct Node {
    context: Context,
    table: FakeTable,
    kernel: FakeKernel,
    drift: Arc<Notify>,
    objects: watch::Sender<Objects>,
    nodes: watch::Sender<NodeFacts>,
    notices: watch::Receiver<BTreeSet<Notice>>,
}

impl Node {
    fn start(state_dir: &Path) -> Self {
        let config = Config {
            node_name: "n1".into(),
            state_dir: state_dir.into(),
            external_ip_ranges: vec!["0.0.0.0/0".parse().unwrap()],
            ..Config::default()
        };
        let context = Context::new(config.clone(), &[&Services]);
        let state = context.state.clone();
        state
            .output::<TableProgress>()
            .send_modify(|progress| progress.is_enabled = true);
        let (notices_sender, notices) = watch::channel(BTreeSet::new());
        let node = Self {
            context,
            table: FakeTable::new(SERVICES_TABLE),
            kernel: FakeKernel::default(),
            drift: Arc::default(),
            objects: watch::Sender::default(),
            nodes: watch::Sender::default(),
            notices,
        };
        let inputs = FakeInputs {
            objects: node.objects.subscribe(),
            applied: 0,
            nodes: node.nodes.subscribe(),
        };
        let service_loop = ServiceLoop::new(
            &config,
            &state,
            Conflicts::new(&config, &state, notices_sender),
            node.table.clone(),
            Arc::clone(&node.drift),
            node.kernel.clone(),
        );
        tokio::spawn(service_loop.run(inputs));
        node
    }

    async fn edit(&self, change: impl FnOnce(&mut Objects)) {
        self.objects.send_modify(change);
        sleep(MOMENT).await;
    }

    /// Changes Services, and declares the inputs complete.
    async fn set(&self, services: &[TestService]) {
        self.edit(|objects| {
            objects.services.extend_from_slice(services);
            objects.is_complete = true;
        })
        .await;
    }

    fn state(&self) -> &State {
        &self.context.state
    }

    fn counts(&self) -> ServicesState {
        self.state().status().services.unwrap()
    }

    fn assert_metrics(&self, lines: &[&str]) {
        let text = self.state().metrics(&self.state().status());
        for line in lines {
            assert!(text.lines().any(|found| found == *line), "{line}: {text}");
        }
    }

    fn serves(&self, service: u8) -> bool {
        let key = sets::frontend_key(frontend(service, Protocol::Tcp));
        self.table.has_element("frontends4", &key)
    }

    /// The Service and the reason of each notice.
    fn notices(&self) -> Vec<String> {
        let notices = self.notices.borrow();
        let describe = |notice: &Notice| format!("{} {}", notice.object, notice.reason);
        notices.iter().map(describe).collect()
    }
}

/// A Service that claims the same external address as all others of its kind.
fn rival(number: u8) -> TestService {
    TestService::new(number, &[1], &json!({"externalIPs": ["203.0.113.1"]}))
}

#[tokio::test(start_paused = true)]
async fn nothing_is_written_until_the_inputs_are_complete() {
    let directory = tempdir().unwrap();
    let node = Node::start(directory.path());
    let problem = Problem::new("API server", "unreachable");
    node.edit(|objects| {
        objects.services.push(TestService::tcp(1, &[1, 2]));
        objects.problem = Some(problem.clone());
    })
    .await;
    assert!(node.table.writes().is_empty() && !node.counts().in_force);
    assert_eq!(node.state().status().node_problems, [problem]);

    node.set(&[]).await;
    assert_eq!(node.table.writes(), [Write::Replace]);
    assert!(node.serves(1) && node.counts().in_force);
    let status = node.state().status();
    assert!(status.ready && status.warnings.len() == 1);
    assert_eq!(
        node.kernel.calls(),
        [
            Call::Configure,
            Call::Affinities(Ipv4),
            Call::Affinities(Ipv6),
            Call::Handshakes
        ]
    );

    node.edit(|objects| objects.problem = None).await;
    assert!(node.state().status().warnings.is_empty());
    sleep(Duration::from_secs(60)).await;
    assert!(node.table.writes().is_empty() && node.kernel.calls().is_empty());
}

#[tokio::test(start_paused = true)]
async fn changes_are_patched_and_counted() {
    let directory = tempdir().unwrap();
    let node = Node::start(directory.path());
    node.set(&[TestService::tcp(1, &[1, 2]), TestService::tcp(2, &[])])
        .await;
    node.set(&[rival(3), TestService::tcp(1, &[1, 2, 3])]).await;
    node.set(&[]).await;
    assert_eq!(node.table.writes(), [Write::Replace, Write::Patch]);
    node.assert_metrics(&[
        "heddle_services 3",
        "heddle_service_frontends{state=\"served\"} 3",
        "heddle_service_frontends{state=\"no_endpoints\"} 1",
        "heddle_service_endpoints 4",
        "heddle_service_problems 0",
        "heddle_service_update_seconds_count 2",
    ]);

    node.set(&[TestService::deleted(2), TestService::deleted(3)])
        .await;
    let expected = ServicesState {
        in_force: true,
        services: 1,
        frontends: 1,
        endpoints: 3,
        ..ServicesState::default()
    };
    assert_eq!(node.counts(), expected);
    assert!(node.serves(1) && !node.serves(2));
}

#[tokio::test(start_paused = true)]
async fn all_writes_but_the_first_are_split_into_batches() {
    let directory = tempdir().unwrap();
    let node = Node::start(directory.path());
    let pods: Vec<u16> = (1..).take(PORTION).collect();
    let large = |number| TestService::tcp(number, &pods);
    node.set(&[large(1), large(2)]).await;
    assert_eq!(node.table.writes(), [Write::Replace]);
    node.set(&[large(3), large(4)]).await;
    assert_eq!(node.table.writes(), [Write::Patch; 2]);
    assert!(node.serves(3) && node.serves(4));
}

#[tokio::test(start_paused = true)]
async fn failed_write_is_repeated_after_a_second_with_later_changes() {
    let directory = tempdir().unwrap();
    let node = Node::start(directory.path());
    node.table.fail_writes(1);
    node.set(&[TestService::tcp(1, &[1])]).await;
    let status = node.state().status();
    assert_eq!(status.node_problems[0].subject, "Services");
    assert!(!status.ready && !node.counts().in_force);

    sleep(MOST_OF_A_SECOND).await;
    node.set(&[TestService::tcp(2, &[1])]).await;
    assert!(node.table.writes().is_empty() && node.kernel.calls().is_empty());

    sleep(MOST_OF_A_SECOND).await;
    assert_eq!(node.table.writes(), [Write::Replace]);
    assert!(node.serves(1) && node.serves(2));
    assert!(node.state().status().ready && node.counts().in_force);
}

#[tokio::test(start_paused = true)]
async fn deleted_table_is_written_again_and_its_untranslated_flows_end() {
    let directory = tempdir().unwrap();
    let node = Node::start(directory.path());
    node.set(&[TestService::udp(1, &[1])]).await;
    let content = node.table.content();
    let mut untranslated = flow(1, 1);
    untranslated.reply = untranslated.original.reversed();
    node.kernel.lock().flows = vec![flow(1, 1), untranslated];
    node.table.drift();
    node.drift.notify_one();
    sleep(MOMENT).await;
    assert_eq!(node.table.content(), content);
    assert_eq!(node.kernel.lock().flows, [flow(1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn failed_search_for_stale_flows_is_repeated_after_a_second() {
    let directory = tempdir().unwrap();
    let node = Node::start(directory.path());
    node.set(&[TestService::udp(1, &[1, 2, 3, 4])]).await;
    node.kernel.lock().flows = (1..=4).map(|pod| flow(1, pod)).collect();
    node.set(&[TestService::udp(1, &[1, 2, 3])]).await;
    node.assert_metrics(&["heddle_service_deleted_flows_total 1"]);
    node.kernel.calls();

    node.kernel.lock().failure = Some(Call::Flows(Ipv4));
    node.set(&[TestService::udp(1, &[1, 2])]).await;
    sleep(MOST_OF_A_SECOND).await;
    node.set(&[TestService::udp(1, &[1])]).await;
    assert_eq!(node.kernel.calls(), [Call::Flows(Ipv4)]);
    assert!(node.counts().in_force);

    sleep(MOST_OF_A_SECOND).await;
    assert_eq!(node.kernel.lock().flows, [flow(1, 1)]);
    node.assert_metrics(&["heddle_service_deleted_flows_total 3"]);
}

#[test]
fn pause_after_a_search_grows_with_its_duration_up_to_a_second() {
    let pause = |millis| pause_after_search(Duration::from_millis(millis)).as_millis();
    assert_eq!([0, 100, 300].map(pause), [0, 400, 1000]);
}

#[tokio::test(start_paused = true)]
async fn health_answers_follow_the_pods_and_the_node() {
    let directory = tempdir().unwrap();
    let node = Node::start(directory.path());
    let mut answers = node.state().watch::<HealthAnswers>();
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30_000});
    node.set(&[TestService::new(1, &[1, 2], &spec)]).await;
    let first = answers.borrow_and_update().clone();
    assert_eq!(first.checks[&30_000].local_pods, 2);
    assert!(first.last_update > Timestamp::UNIX_EPOCH && !first.is_node_leaving);

    node.nodes.send_modify(|nodes| nodes.own.is_leaving = true);
    node.set(&[TestService::tcp(2, &[1])]).await;
    assert!(!answers.has_changed().unwrap());
    assert!(answers.borrow().is_node_leaving);

    node.set(&[TestService::deleted(1)]).await;
    assert!(answers.has_changed().unwrap());
    assert!(answers.borrow().checks.is_empty());
}

#[tokio::test(start_paused = true)]
async fn conflict_is_an_event_at_once_and_a_notice_after_a_second() {
    let directory = tempdir().unwrap();
    let node = Node::start(directory.path());
    node.nodes.send_modify(|nodes| nodes.is_reporter = true);
    node.set(&[rival(1)]).await;
    // An update without problems schedules no review, which would come too early for the conflict.
    sleep(MOST_OF_A_SECOND).await;
    node.set(&[rival(2)]).await;
    let events = node.state().events().recent();
    assert_eq!(events.len(), 1);
    assert_eq!(events[0].details.object, "Service x/2");
    assert_eq!(node.counts().problems, 1);

    // A further update does not delay the review.
    sleep(MOST_OF_A_SECOND).await;
    node.set(&[]).await;
    assert!(node.notices().is_empty());
    sleep(MOST_OF_A_SECOND).await;
    assert_eq!(node.notices(), ["x/2 AddressConflict"]);

    node.set(&[TestService::deleted(1)]).await;
    sleep(2 * MOST_OF_A_SECOND).await;
    assert!(node.notices().is_empty());
}

#[tokio::test(start_paused = true)]
async fn events_and_notices_are_limited_and_only_reporters_send_notices() {
    let directory = tempdir().unwrap();
    let node = Node::start(directory.path());
    let loopback: Vec<_> = (1..=30).map(|host| format!("127.0.0.{host}")).collect();
    node.set(&[TestService::new(1, &[1], &json!({"externalIPs": loopback}))])
        .await;
    assert_eq!(node.state().events().recent().len(), MAX_REPORTED);
    sleep(2 * MOST_OF_A_SECOND).await;
    assert!(node.notices().is_empty());

    node.nodes.send_modify(|nodes| nodes.is_reporter = true);
    node.set(&[]).await;
    sleep(2 * MOST_OF_A_SECOND).await;
    assert_eq!(node.notices(), ["x/1 NotServed"; 5]);

    node.set(&[TestService::tcp(1, &[1])]).await;
    sleep(2 * MOST_OF_A_SECOND).await;
    assert!(node.notices().is_empty());
}

#[tokio::test(start_paused = true)]
async fn owner_of_a_contested_frontend_survives_a_restart_while_the_conflict_lasts() {
    let directory = tempdir().unwrap();
    let contested = Frontend {
        address: [203, 0, 113, 1].into(),
        ..frontend(1, Protocol::Tcp)
    };
    let owner = |node: &Node| {
        let compiler = node.state().shared::<SharedCompiler>();
        let compiler = compiler.lock();
        compiler.route(&contested).unwrap().0.to_string()
    };
    let node = Node::start(directory.path());
    node.set(&[rival(2)]).await;
    node.set(&[rival(1)]).await;
    node.context.exit(Exit::Stop).await;

    let node = Node::start(directory.path());
    node.set(&[rival(1), rival(2)]).await;
    assert_eq!(owner(&node), "x/2");
    node.context.exit(Exit::Stop).await;

    let node = Node::start(directory.path());
    node.set(&[rival(2)]).await;
    node.context.exit(Exit::Stop).await;

    let node = Node::start(directory.path());
    node.set(&[rival(1), rival(2)]).await;
    assert_eq!(owner(&node), "x/1");
}
