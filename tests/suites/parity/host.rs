//! A host for one run of a scenario, and a runtime that calls chains of plugins on it.
use std::{fmt, fs};

use anyhow::Context;
use lab::{Node, Plugins, Pod, Result, chain, find, wait_for_deletions};
use serde_json::Value;

use crate::parity::dhcp::DhcpService;
use crate::parity::scenario::{self, Scenario};

/// The reply of a chain: a value, or a description of the first plugin's failure.
pub type Outcome<T = ()> = std::result::Result<T, Failure>;

#[derive(Clone, Debug)]
pub struct Failure {
    pub code: u64,
    pub text: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (code {})", self.text, self.code)
    }
}

impl std::error::Error for Failure {}

#[derive(Clone, Copy, Debug)]
pub enum Implementation {
    Reference,
    Heddle,
}

pub struct Host<'a> {
    pub scenario: &'a Scenario,
    pub node: Node,
    /// The router of the host's LAN.
    pub world: Pod,
    pub pod: Pod,
    pub earlier_pod: Option<Pod>,
    pub dhcp: Option<DhcpService>,
    plugins: Plugins,
}

impl<'a> Host<'a> {
    pub fn new(scenario: &'a Scenario) -> Result<Self> {
        let node = Node::new("host")?;
        let earlier_pod = scenario.earlier_pod.as_ref().map(|_| node.pod("earlier"));
        let mut host = Host {
            scenario,
            world: chain::world(&node)?,
            pod: node.pod("pod")?,
            earlier_pod: earlier_pod.transpose()?,
            dhcp: None,
            plugins: Plugins::heddle(&node)?,
            node,
        };
        host.sh(&format!("clean_host\n{}", scenario.before))?;
        if scenario.dhcp.is_some() {
            host.dhcp = Some(DhcpService::start(&host.node, &host.world)?);
        }
        Ok(host)
    }

    /// Runs a script with the functions of `host.sh`.
    pub fn sh(&self, script: &str) -> Result {
        if script.is_empty() {
            return Ok(());
        }
        let functions = fs::read_to_string(scenario::path("host.sh"))?;
        let mut plugins = self.scenario.plugins.iter();
        let bridge = plugins.find(|plugin| plugin["type"] == "bridge");
        let bridge = bridge.and_then(|plugin| plugin["bridge"].as_str());
        let mut command = self.node.command("sh");
        command
            .env("BRIDGE", bridge.unwrap_or("cni0"))
            .env("IFNAME", self.scenario.ifname())
            .env("REFERENCE", find::latest_reference_dir())
            .stdin(format!("set -e\n{functions}\n{script}\n"));
        let output = command.ok();
        output.with_context(|| format!("the script {script:?}"))?;
        Ok(())
    }

    /// Each implementation also finds the other's directory, for `dhcp` and for plugins that a
    /// script has installed.
    pub fn runtime(&self, implementation: Implementation) -> Runtime<'_> {
        let reference = find::latest_reference_dir();
        let path = match implementation {
            Implementation::Reference => format!("{}:/opt/cni/bin", reference.display()),
            Implementation::Heddle => format!("/opt/cni/bin:{}", reference.display()),
        };
        Runtime {
            host: self,
            plugins: self.plugins.with_path(&path),
        }
    }
}

pub fn container_id(pod: &Pod) -> String {
    format!("{}-4f2a9c", pod.name())
}

/// Calls chains as libcni does. Its errors are the lab's; a plugin's error is an [`Outcome`].
pub struct Runtime<'a> {
    host: &'a Host<'a>,
    plugins: Plugins,
}

impl Runtime<'_> {
    pub fn add(&self, chain: &[Value], pod: &Pod) -> Result<Outcome<Value>> {
        let mut result = None;
        for plugin in chain {
            if let Some(script) = plugin["script"].as_str() {
                self.host.sh(script)?;
                continue;
            }
            match self.call("ADD", plugin, pod, result.as_ref())? {
                Ok(reply) => result = reply,
                Err(failure) => return Ok(Err(failure)),
            }
        }
        Ok(Ok(result.context("ADD printed no result")?))
    }

    pub fn check(&self, chain: &[Value], pod: &Pod, result: &Value) -> Result<Outcome> {
        self.call_each("CHECK", chain.iter(), pod, Some(result))
    }

    pub fn del(&self, chain: &[Value], pod: &Pod, result: Option<&Value>) -> Result<Outcome> {
        let result = result.filter(|_| self.host.scenario.has_check());
        let outcome = self.call_each("DEL", chain.iter().rev(), pod, result)?;
        self.host.node.run(wait_for_deletions)?;
        Ok(outcome)
    }

    /// Unlike libcni, it continues after a failure, so that the final states can be compared.
    fn call_each<'c>(
        &self,
        command: &str,
        chain: impl Iterator<Item = &'c Value>,
        pod: &Pod,
        result: Option<&Value>,
    ) -> Result<Outcome> {
        let mut outcome = Ok(());
        for plugin in chain.filter(|plugin| plugin.get("script").is_none()) {
            let reply = self.call(command, plugin, pod, result)?;
            outcome = outcome.and(reply.map(drop));
        }
        Ok(outcome)
    }

    fn call(
        &self,
        command: &str,
        plugin: &Value,
        pod: &Pod,
        result: Option<&Value>,
    ) -> Result<Outcome<Option<Value>>> {
        let scenario = self.host.scenario;
        let mut conf = plugin.clone();
        conf["cniVersion"] = scenario.version().into();
        if conf.get("name").is_none() {
            conf["name"] = "lab".into();
        }
        if let Some(result) = result {
            conf["prevResult"] = result.clone();
        }
        let call = self.plugins.call(command, &conf).pod(pod);
        let call = call.id(&container_id(pod)).ifname(scenario.ifname());
        let reply = call.args(&scenario.args).send()?;
        if reply.is_success() {
            return Ok(Ok(reply.document()?));
        }
        let failure = reply.failure();
        let (code, message) = failure.with_context(|| format!("{command} of {}", conf["type"]))?;
        let text = format!("{}: {message}", conf["type"].as_str().unwrap_or_default());
        Ok(Err(Failure { code, text }))
    }
}
