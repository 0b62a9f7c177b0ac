//! Tests of the Node's condition against a scripted API server, with a paused clock.

use k8s_client::testing::{Exchange, Server};
use node_api::config::MembershipKind;

use super::*;
use crate::core::SharedLayer;
use crate::core::conditions::Conditions;
use crate::core::produces;
use crate::core::{Context, Error, Exit, Feature};

produces!(SharedLayer: Option<ApiError>);

const STOPPED: &str = "policies: the daemon has stopped";
const UP: &str = "Heddle carries this node's pod traffic";
const PAUSE: Duration = Duration::from_secs(30);

/// Reports a failed write as the membership source does.
#[derive(Debug)]
struct Reporter;

impl Feature for Reporter {
    fn start(&self, _: &mut Context) -> Result<(), Error> {
        Ok(())
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        let error = state.output::<Option<ApiError>>().borrow().clone();
        conditions.fail(Impact::NoAddresses, error.map(|error| error.problem));
    }
}

struct Daemon {
    context: Context,
    server: Server,
    published: watch::Sender<Option<Published>>,
}

impl Daemon {
    /// `condition` is the status and message on the Node.
    fn start(condition: (&str, &str)) -> Self {
        let (server, client) = Server::http2();
        let mut context = Context::new(Config::default(), &[&Reporter]);
        context.track::<Option<ApiError>>();
        let published = watch::Sender::default();
        let state = context.state.clone();
        let inputs = PublisherInputs {
            key: None,
            tunnel_keys: watch::channel(None).1,
            endpoints: watch::channel(Vec::new()).1,
            is_trusting: watch::channel(false).1,
            uses_relays: watch::channel(false).1,
            published: published.subscribe(),
        };
        context.spawn_endless(async move {
            let config = Config {
                membership: MembershipKind::Kubernetes,
                network_policy: true,
                ..Config::default()
            };
            run(&client, &state, &config, inputs, state.output()).await
        });
        let daemon = Self {
            context,
            server,
            published,
        };
        daemon.report(condition, 1);
        daemon
    }

    fn report(&self, (status, message): (&str, &str), version: u64) {
        self.published.send_replace(Some(Published {
            condition: Some((status.into(), message.into())),
            version: Some(version),
            ..Published::default()
        }));
    }

    async fn expect_silence(&mut self) {
        assert!(self.server.request_within(PAUSE).await.is_none());
    }
}

async fn expect_patch(server: &mut Server, reason: &str) -> Exchange {
    let request = server.request_within(PAUSE).await.unwrap();
    let patch: Value = serde_json::from_slice(&request.body).unwrap();
    assert_eq!(
        patch["status"]["conditions"][0]["reason"], reason,
        "{patch}"
    );
    request
}

async fn answer_with_daemon_sets(server: &mut Server, pods: &[Value]) {
    let metadata = json!({"labels": {"app.kubernetes.io/name": "heddle"}});
    let daemon_set = |pod| json!({"metadata": {"name": "my-heddle", "namespace": "net"}, "spec": {"template": {"metadata": metadata, "spec": pod}}});
    let items: Vec<_> = pods.iter().map(daemon_set).collect();
    server
        .request()
        .await
        .json(&json!({"metadata": {"resourceVersion": "1"}, "items": items}));
}

fn accept(request: Exchange, version: u64) {
    request.json(&json!({"metadata": {"resourceVersion": version.to_string()}}));
}

#[tokio::test(start_paused = true)]
async fn the_exit_waits_for_the_last_condition_for_a_second_at_most() {
    let mut daemon = Daemon::start(("False", UP));
    daemon.expect_silence().await;
    let start = Instant::now();
    let patch = async {
        answer_with_daemon_sets(
            &mut daemon.server,
            &[json!({"nodeSelector": {"other": "nodes"}})],
        )
        .await;
        expect_patch(&mut daemon.server, "HeddleIsStopped").await
    };
    let ((), _unanswered) = tokio::join!(daemon.context.exit(Exit::Stop), patch);
    assert!((EXIT_TIMEOUT..2 * EXIT_TIMEOUT).contains(&start.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn a_rollout_or_a_removal_leaves_the_node_condition_unchanged() {
    for pods in [vec![json!({})], vec![]] {
        let mut daemon = Daemon::start(("False", UP));
        daemon.expect_silence().await;
        let answer = answer_with_daemon_sets(&mut daemon.server, &pods);
        tokio::join!(daemon.context.exit(Exit::Stop), answer);
        assert!(daemon.server.request_within(PAUSE).await.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_reload_is_not_delayed() {
    let mut daemon = Daemon::start(("False", UP));
    daemon.expect_silence().await;
    let start = Instant::now();
    daemon.context.exit(Exit::Reload).await;
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert!(daemon.server.request_within(PAUSE).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_new_daemon_corrects_a_late_write_of_its_predecessor() {
    let mut daemon = Daemon::start(("True", STOPPED));
    accept(expect_patch(&mut daemon.server, "HeddleIsUp").await, 5);
    daemon.report(("True", STOPPED), 4);
    daemon.expect_silence().await;
    daemon.report(("True", STOPPED), 6);
    let repeated = daemon.server.request_within(Duration::from_secs(1)).await;
    assert!(repeated.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_rejected_write_is_not_published_as_a_problem() {
    let mut daemon = Daemon::start(("True", STOPPED));
    expect_patch(&mut daemon.server, "HeddleIsUp")
        .await
        .refuse(403);
    let request = expect_patch(&mut daemon.server, "HeddleIsUp").await;
    let health = daemon.context.state.output::<Health>().borrow().clone();
    assert!(matches!(health.new_pods, Verdict::Failing(_)));
    accept(request, 2);
    daemon.expect_silence().await;
}
