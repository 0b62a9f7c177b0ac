//! Two nodes in the same state, one with the reference plugins and one with Heddle's, and calls
//! made on both.
use anyhow::{Context, bail, ensure};
use lab::{Call, Node, Plugins, Reply, Result, Space, inspect, with_prev};
use serde_json::Value;

use crate::plugins::differential::normalize;

/// The cniVersions that Debian's plugins support.
pub const VERSIONS: [&str; 6] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0"];

pub struct NodePair {
    reference: Plugins,
    heddle: Plugins,
}

/// The replies to the same call.
pub struct Replies {
    pub reference: Reply,
    pub heddle: Reply,
}

impl NodePair {
    /// Two nodes with the same pods on each.
    pub fn new(pods: &[&str]) -> Result<NodePair> {
        let new_node = |name| -> Result<Node> {
            let node = Node::new(name)?;
            for pod in pods {
                node.pod(pod)?;
            }
            Ok(node)
        };
        Ok(NodePair {
            reference: Plugins::reference(&new_node("reference")?),
            heddle: Plugins::heddle(&new_node("heddle")?)?,
        })
    }

    /// Runs a script on both nodes.
    pub fn sh(&self, script: &str) -> Result {
        for plugins in [&self.reference, &self.heddle] {
            inspect::sh(plugins.node().space(), script)?;
        }
        Ok(())
    }

    /// Makes the same call on both nodes; `prepare` sets container, namespace and arguments.
    pub fn call(
        &self,
        command: &str,
        conf: &Value,
        prepare: impl Fn(Call) -> Call,
    ) -> Result<Replies> {
        self.call_with(command, [conf, conf], prepare)
    }

    /// Makes the same call on both nodes, with the configuration `[reference, heddle]`.
    pub fn call_with(
        &self,
        command: &str,
        confs: [&Value; 2],
        prepare: impl Fn(Call) -> Call,
    ) -> Result<Replies> {
        Ok(Replies {
            reference: prepare(self.reference.call(command, confs[0])).send()?,
            heddle: prepare(self.heddle.call(command, confs[1])).send()?,
        })
    }

    /// CHECK with the result that each node's ADD returned.
    pub fn check(
        &self,
        conf: &Value,
        results: &Results,
        prepare: impl Fn(Call) -> Call,
    ) -> Result<Replies> {
        let confs = [&results.reference, &results.heddle].map(|result| with_prev(conf, result));
        self.call_with("CHECK", [&confs[0], &confs[1]], prepare)
    }

    /// Fails unless the files of `host-local` are the same on both nodes.
    pub fn same_leases(&self) -> Result {
        self.compare_leases(normalize::leases)
    }

    /// The same without `last_reserved_ip`, which Heddle does not change for a requested address.
    pub fn same_requested_leases(&self) -> Result {
        self.compare_leases(|node| {
            let mut files: Vec<String> = serde_json::from_value(normalize::leases(node)?)?;
            files.retain(|file| !file.contains("last_reserved_ip"));
            Ok(files.into())
        })
    }

    fn compare_leases(&self, view: impl Fn(&Space) -> Result<Value>) -> Result {
        let reference = view(self.reference.node().space())?;
        let heddle = view(self.heddle.node().space())?;
        same("the lease directory", &reference, &heddle)
    }
}

/// The unchanged results of an ADD that succeeded on both nodes.
pub struct Results {
    pub reference: Value,
    pub heddle: Value,
}

impl Replies {
    /// Fails unless both calls succeeded with the same normalized result.
    pub fn results(&self) -> Result<Results> {
        let reference = self.reference.result().context("the reference")?;
        let heddle = self.heddle.result().context("Heddle")?;
        same(
            "the result",
            &normalize::result(&reference)?,
            &normalize::result(&heddle)?,
        )?;
        Ok(Results { reference, heddle })
    }

    /// Fails unless both calls succeeded and printed nothing.
    pub fn done(&self) -> Result {
        self.reference.done().context("the reference")?;
        self.heddle.done().context("Heddle")?;
        let printed = [&self.reference, &self.heddle].map(|reply| reply.output.stdout.trim());
        ensure!(printed == ["", ""], "printed: {printed:?}");
        Ok(())
    }

    /// Fails unless both calls failed and Heddle returned `code`. The reference plugin must return
    /// the same code, or 999, its code for every error that is not a violation of the protocol.
    /// Returns the messages `[reference, heddle]`.
    pub fn failures(&self, code: u64) -> Result<[String; 2]> {
        let (reference_code, reference) = self.reference.failure().context("the reference")?;
        let (heddle_code, heddle) = self.heddle.failure().context("Heddle")?;
        ensure!(
            heddle_code == code,
            "code {heddle_code}, expected {code}: {heddle}"
        );
        if reference_code != 999 && reference_code != heddle_code {
            bail!(
                "the reference returns {reference_code} ({reference}), Heddle {heddle_code} ({heddle})"
            );
        }
        let document = self.heddle.document()?.unwrap_or_default();
        ensure!(
            document.get("cniVersion").is_some(),
            "an error without cniVersion: {document}"
        );
        Ok([reference, heddle])
    }

    /// Fails unless both calls succeeded with the same result, or both failed as in
    /// [`Replies::failures`].
    pub fn same_outcome(&self, code: u64) -> Result {
        match self.reference.is_success() || self.heddle.is_success() {
            true => self.results().map(drop),
            false => self.failures(code).map(drop),
        }
    }
}

/// Fails with the items that only one of the two values has.
pub fn same(what: &str, reference: &Value, heddle: &Value) -> Result {
    if reference == heddle {
        return Ok(());
    }
    let lists = [reference, heddle].map(|value| {
        value
            .as_array()
            .cloned()
            .unwrap_or_else(|| vec![value.clone()])
    });
    let only = |index: usize| -> String {
        let own = lists[index]
            .iter()
            .filter(|item| !lists[1 - index].contains(item));
        own.map(|item| format!("\n  {item}")).collect()
    };
    bail!(
        "{what} differs\nonly the reference:{}\nonly Heddle:{}",
        only(0),
        only(1)
    )
}

/// Sets the container id, namespace and interface for a pod.
pub fn for_pod(pod: &str) -> impl Fn(Call) -> Call {
    move |call| {
        call.id(pod)
            .netns(&format!("/run/netns/{pod}"))
            .ifname("eth0")
    }
}
