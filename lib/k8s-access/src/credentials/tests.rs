//! Credentials that change while the client runs. `k8s-client` tests their way to the server.
#![allow(
    clippy::unwrap_used,
    reason = "clippy misses `test` in a compound `cfg`"
)]

use std::fs;
use std::time::Duration;

use hyper::header::AUTHORIZATION;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{advance, pause, resume, sleep, timeout};

use super::*;

const SERVER: &str = "https://api.test";

struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.0.path().join(name), content).unwrap();
    }

    fn lines(&self, name: &str) -> Vec<String> {
        let content = fs::read_to_string(self.0.path().join(name)).unwrap_or_default();
        content.lines().map(str::to_owned).collect()
    }

    fn write_kubeconfig(&self, server: &str, user: &Value) {
        let content = json!({
            "current-context": "x",
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": server}}],
            "users": [{"name": "u", "user": user}],
        });
        self.write("config", &content.to_string());
    }

    fn start(&self, user: &Value) -> Credentials {
        self.write_kubeconfig(SERVER, user);
        let path = self.0.path().join("config");
        let config = kubeconfig::read(&path).unwrap().select().unwrap();
        Credentials::following(&config, &path, config.url.clone()).unwrap()
    }

    /// The plugin adds a line to the file `runs`, executes the file `script`, and issues the number
    /// of its runs as the token.
    fn start_with_plugin(&self, script: &str) -> Credentials {
        self.write("script", script);
        let plugin = r#"cd "$0"; echo >>runs; . ./script; echo "{\"status\": {\"token\": \"$(wc -l <runs)\"}}""#;
        self.start(&json!({"exec": {"command": "sh", "args": ["-c", plugin, self.0.path()]}}))
    }
}

async fn header(credentials: &Credentials) -> Result<String, Problem> {
    let headers = credentials.refresh().await?.headers;
    Ok(headers[AUTHORIZATION].to_str().unwrap().to_owned())
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(120), wait).await.unwrap();
}

async fn skip(seconds: u64) {
    pause();
    advance(Duration::from_secs(seconds)).await;
    resume();
}

#[tokio::test]
async fn kubeconfig_user_is_reloaded_only_if_valid_and_for_the_same_server() {
    let machine = Machine::new();
    let credentials = machine.start(&json!({"token": "first"}));
    assert_eq!(header(&credentials).await.unwrap(), "Bearer first");
    machine.write_kubeconfig(SERVER, &json!({"token": "second"}));
    assert_eq!(header(&credentials).await.unwrap(), "Bearer second");
    machine.write("config", "{\"users\": [");
    assert_eq!(header(&credentials).await.unwrap(), "Bearer second");
    machine.write_kubeconfig("https://other.test", &json!({"token": "foreign"}));
    assert_eq!(header(&credentials).await.unwrap(), "Bearer second");
    machine.write_kubeconfig(SERVER, &json!({"tokenFile": "token"}));
    assert_eq!(header(&credentials).await.unwrap(), "Bearer second");
    machine.write("token", "late");
    assert_eq!(header(&credentials).await.unwrap(), "Bearer late");
}

#[tokio::test]
async fn plugin_runs_again_once_for_all_rejections_of_its_token() {
    let machine = Machine::new();
    let credentials = machine.start_with_plugin("");
    let early = credentials.refresh().await.unwrap();
    let late = credentials.refresh().await.unwrap();
    assert_eq!(late.headers[AUTHORIZATION], "Bearer 1");
    early.rejection.record();
    assert_eq!(header(&credentials).await.unwrap(), "Bearer 2");
    late.rejection.record();
    assert_eq!(header(&credentials).await.unwrap(), "Bearer 2");
}

#[tokio::test]
async fn slow_credential_plugin_outlives_its_request() {
    let machine = Machine::new();
    let credentials = machine.start_with_plugin("until test -e go; do sleep 0.01; done");
    tokio::select! {
        _ = credentials.refresh() => panic!("the plugin has not waited"),
        () = until(|| !machine.lines("runs").is_empty()) => {}
    }
    assert!(credentials.are_being_issued());
    machine.write("go", "");
    assert_eq!(header(&credentials).await.unwrap(), "Bearer 1");
}

#[tokio::test]
async fn hanging_plugin_runs_once_and_is_killed_with_its_children() {
    let machine = Machine::new();
    let credentials = machine.start_with_plugin("sleep 600 & echo $$ >pids; echo $! >>pids; wait");
    let time_limit = async {
        until(|| machine.lines("pids").len() == 2).await;
        skip(30).await;
    };
    let (first, second, ()) = tokio::join!(header(&credentials), header(&credentials), time_limit);
    let problem = first.unwrap_err();
    assert!(problem.cause.contains("within 30 seconds"), "{problem}");
    assert_eq!(second, Err(problem));
    assert_eq!(machine.lines("runs").len(), 1);
    let is_running = |pid: &String| {
        fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|words| !words.is_empty())
    };
    until(|| !machine.lines("pids").iter().any(is_running)).await;

    machine.write("script", "");
    skip(5).await;
    assert_eq!(header(&credentials).await.unwrap(), "Bearer 2");
}

#[tokio::test]
async fn plugin_with_endless_output_fails_before_the_time_limit() {
    let machine = Machine::new();
    let credentials = machine.start_with_plugin("exec yes");
    let problem = header(&credentials).await.unwrap_err();
    assert!(problem.cause.contains("it has failed"), "{problem}");
}
