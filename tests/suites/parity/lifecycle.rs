//! Plays a scenario on a new host, and records the outcome and the state after each step.
use anyhow::Context;
use lab::{Pod, Result};
use serde_json::{Value, json};

use crate::parity::connections;
use crate::parity::host::{Host, Implementation, Outcome, Runtime, container_id};
use crate::parity::scenario::{Dhcp, Scenario};
use crate::parity::state::Observer;

pub struct Record {
    /// The state before the first ADD.
    pub initial: Value,
    pub steps: Vec<Step>,
}

pub struct Step {
    pub name: &'static str,
    pub outcome: Outcome,
    pub state: Value,
}

impl Record {
    pub fn step(&self, name: &str) -> Option<&Step> {
        self.steps.iter().find(|step| step.name == name)
    }
}

/// ADD, the connections, CHECK and DEL with one implementation.
pub fn play(scenario: &Scenario, implementation: Implementation) -> Result<Record> {
    let host = Host::new(scenario)?;
    let runtime = host.runtime(implementation);
    let mut player = Player::new(&host)?;
    if let Some(result) = player.attach_all(&runtime)? {
        let state = player.observer.after_add(&result)?;
        player.record("ADD", Ok(()), state);
        host.sh(&scenario.running)?;
        player.record("connections", Ok(()), connections::open_all(&host)?);
        player.check(&runtime, &result)?;
        player.detach(&runtime, &result)?;
    }
    Ok(player.record)
}

/// Heddle's CHECK and DEL for a pod that the reference has attached.
pub fn take_over(scenario: &Scenario) -> Result<Record> {
    let host = Host::new(scenario)?;
    let mut player = Player::new(&host)?;
    let result = player.attach_all(&host.runtime(Implementation::Reference))?;
    let result = result.context("the reference's ADD has failed this time")?;
    host.sh(&scenario.running)?;
    let runtime = host.runtime(Implementation::Heddle);
    player.check(&runtime, &result)?;
    player.detach(&runtime, &result)?;
    Ok(player.record)
}

struct Player<'a> {
    host: &'a Host<'a>,
    observer: Observer<'a>,
    record: Record,
}

impl<'a> Player<'a> {
    fn new(host: &'a Host<'a>) -> Result<Self> {
        let (observer, initial) = Observer::start(host)?;
        let record = Record {
            initial,
            steps: Vec::new(),
        };
        Ok(Self {
            host,
            observer,
            record,
        })
    }

    /// Returns the last pod's result, unless an ADD has failed.
    fn attach_all(&mut self, runtime: &Runtime) -> Result<Option<Value>> {
        let host = self.host;
        let earlier_plugins = host.scenario.plugins_of_earlier_pod();
        if let (Some(plugins), Some(pod)) = (earlier_plugins, &host.earlier_pod)
            && self.attach(runtime, &plugins, pod)?.is_none()
        {
            return Ok(None);
        }
        self.attach(runtime, &host.scenario.plugins, &host.pod)
    }

    /// After a failure, a runtime calls DEL.
    fn attach(&mut self, runtime: &Runtime, chain: &[Value], pod: &Pod) -> Result<Option<Value>> {
        let failure = match runtime.add(chain, pod)? {
            Ok(result) => return Ok(Some(result)),
            Err(failure) => failure,
        };
        self.record("ADD", Err(failure), json!({"failed for": pod.name()}));
        let outcome = runtime.del(chain, pod, None)?;
        let state = self.observer.after_del(&[container_id(pod)])?;
        self.record("cleanup", outcome, state);
        Ok(None)
    }

    fn check(&mut self, runtime: &Runtime, result: &Value) -> Result {
        let Host { scenario, pod, .. } = self.host;
        if scenario.has_check() {
            let outcome = runtime.check(&scenario.plugins, pod, result)?;
            self.record("CHECK", outcome, Value::Null);
        }
        Ok(())
    }

    fn detach(&mut self, runtime: &Runtime, result: &Value) -> Result {
        let Host { scenario, pod, .. } = self.host;
        let outcome = runtime.del(&scenario.plugins, pod, Some(result))?;
        let mut marks = addresses(result);
        marks.push(container_id(pod));
        let state = self.observer.after_del(&marks)?;
        self.record("DEL", outcome, state);
        if let (Some(Dhcp::Releases), Some(service)) = (scenario.dhcp, &self.host.dhcp) {
            service.wait_for_release()?;
        }
        // libcni has deleted its cached result by then.
        let outcome = runtime.del(&scenario.plugins, pod, None)?;
        self.record("second DEL", outcome, Value::Null);
        Ok(())
    }

    fn record(&mut self, name: &'static str, outcome: Outcome, state: Value) {
        self.record.steps.push(Step {
            name,
            outcome,
            state,
        });
    }
}

/// The addresses in a result of any version, without their prefix lengths.
fn addresses(result: &Value) -> Vec<String> {
    let listed = result["ips"].as_array().into_iter().flatten();
    let listed = listed.map(|ip| &ip["address"]);
    let all = listed.chain([&result["ip4"]["ip"], &result["ip6"]["ip"]]);
    all.filter_map(|address| Some(address.as_str()?.split_once('/')?.0.to_owned()))
        .collect()
}
