//! Tests of the Node's condition against a scripted API server, with a paused clock.
#![allow(clippy::unwrap_used)]

use k8s_client::testing::{Exchange, Server};

use super::*;
use crate::core::SharedLayer;
use crate::core::conditions::Conditions;
use crate::core::produces;
use crate::core::{Context, Error, Exit, Feature};

produces!(SharedLayer: Option<ApiError>);

const STOPPED: &str = "policies: the daemon has stopped";
const UP: &str = "Heddle carries this node's pod traffic";
const PAUSE: Duration = Duration::from_secs(30);

/// Reports a failed write as the membership source does, and a stop as the enforcement of policies does.
#[derive(Debug)]
struct Reporter;

impl Feature for Reporter {
    fn start(&self, _: &mut Context) -> Result<(), Error> {
        Ok(())
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        let error = state.output::<Option<ApiError>>().borrow().clone();
        conditions.fail(Impact::NoAddresses, error.map(|error| error.problem));
        let stopped = state
            .is_stopping()
            .then(|| Problem::new("policies", "the daemon has stopped"));
        conditions.fail(Impact::NoNewPods, stopped);
    }
}

struct Daemon {
    context: Context,
    server: Server,
    published: watch::Sender<Option<Published>>,
}

impl Daemon {
    /// `condition` is the status and message on the Node.
    fn start(features: &'static [&'static dyn Feature], condition: (&str, &str)) -> Self {
        let (server, client) = Server::http2();
        let mut context = Context::new(Config::default(), features);
        context.track::<Option<ApiError>>();
        let published = watch::Sender::default();
        let state = context.state.clone();
        let inputs = PublisherInputs {
            key: None,
            tunnel_keys: watch::channel(None).1,
            endpoints: watch::channel(Vec::new()).1,
            published: published.subscribe(),
        };
        context.spawn_endless(async move {
            run(&client, &state, &Config::default(), inputs, state.output()).await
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

fn accept(request: Exchange, version: u64) {
    request.json(&json!({"metadata": {"resourceVersion": version.to_string()}}));
}

#[tokio::test(start_paused = true)]
async fn the_exit_waits_for_the_last_condition_for_a_second_at_most() {
    let mut daemon = Daemon::start(&[&Reporter], ("False", UP));
    daemon.expect_silence().await;
    let start = Instant::now();
    let patch = expect_patch(&mut daemon.server, "HeddleIsStopped");
    let ((), _unanswered) = tokio::join!(daemon.context.exit(Exit::Stop), patch);
    assert!((EXIT_TIMEOUT..2 * EXIT_TIMEOUT).contains(&start.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn an_exit_that_changes_nothing_is_not_delayed() {
    let with_policies: &[&dyn Feature] = &[&Reporter];
    for (features, exit) in [(with_policies, Exit::Reload), (&[], Exit::Stop)] {
        let mut daemon = Daemon::start(features, ("False", UP));
        daemon.expect_silence().await;
        let start = Instant::now();
        daemon.context.exit(exit).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        assert!(daemon.server.request_within(PAUSE).await.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_daemon_corrects_a_late_write_of_its_predecessor() {
    let mut daemon = Daemon::start(&[&Reporter], ("True", STOPPED));
    accept(expect_patch(&mut daemon.server, "HeddleIsUp").await, 5);
    daemon.report(("True", STOPPED), 4);
    daemon.expect_silence().await;
    daemon.report(("True", STOPPED), 6);
    let repeated = daemon.server.request_within(Duration::from_secs(1)).await;
    assert!(repeated.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_rejected_write_is_not_published_as_a_problem() {
    let mut daemon = Daemon::start(&[&Reporter], ("True", STOPPED));
    expect_patch(&mut daemon.server, "HeddleIsUp")
        .await
        .refuse(403);
    let request = expect_patch(&mut daemon.server, "HeddleIsUp").await;
    let health = daemon.context.state.output::<Health>().borrow().clone();
    assert!(matches!(health.new_pods, Verdict::Failing(_)));
    accept(request, 2);
    daemon.expect_silence().await;
}
