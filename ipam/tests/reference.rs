//! Random sequences of calls, compared with a model: `host-local` alone, and alternating with the reference plugin on the same
//! directory, as on a node that migrates from one to the other.
#![allow(clippy::unwrap_used, clippy::panic)]

mod common;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use common::{DataDir, Outcome, addresses, call};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use serde_json::{Value, json};
use trials::{Speed, trial};

fn main() -> ExitCode {
    let arguments = trials::arguments();
    let missing =
        || (!reference().is_file()).then(|| format!("{} does not exist", reference().display()));
    let trials = vec![
        trial(
            &arguments,
            "calls_alternate_with_the_reference_plugin",
            Speed::Slow,
            missing,
            || {
                with_reference(&reference());
                Ok(())
            },
        ),
        trial(
            &arguments,
            "calls_match_the_model",
            Speed::Slow,
            || None,
            || {
                alone();
                Ok(())
            },
        ),
    ];
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn reference() -> PathBuf {
    let directory = std::env::var_os("CNI_REFERENCE_DIR").unwrap_or_else(|| "/usr/lib/cni".into());
    PathBuf::from(directory).join("host-local")
}

/// One call.
#[derive(Clone, Copy, Debug)]
struct Step {
    /// Call the reference plugin.
    reference: bool,
    /// ADD, otherwise DEL.
    add: bool,
    container: u8,
}

fn steps(reference: bool, count: usize) -> impl Strategy<Value = Vec<Step>> {
    let step =
        (any::<bool>(), any::<bool>(), 0..14_u8).prop_map(move |(choice, add, container)| Step {
            reference: reference && choice,
            add,
            container,
        });
    prop::collection::vec(step, count)
}

/// Ten addresses for fourteen containers, so that ADD sometimes fails.
fn conf(data_dir: &DataDir) -> Value {
    let mut conf =
        data_dir.conf(json!({"ranges": [[{"subnet": "10.0.0.0/28", "rangeEnd": "10.0.0.11"}]]}));
    conf["cniVersion"] = "1.0.0".into();
    conf
}

fn with_reference(reference: &Path) {
    let config = Config {
        cases: 8,
        failure_persistence: None,
        ..Config::default()
    };
    let run = |steps: Vec<Step>| {
        compare_with_model(&steps, |step, command, id, conf| match step.reference {
            true => call_reference(reference, command, id, conf),
            false => call(command, id, conf),
        });
        Ok(())
    };
    TestRunner::new(config).run(&steps(true, 60), run).unwrap();
}

fn alone() {
    let config = Config {
        cases: 200,
        failure_persistence: None,
        ..Config::default()
    };
    let run = |steps: Vec<Step>| {
        compare_with_model(&steps, |_, command, id, conf| call(command, id, conf));
        Ok(())
    };
    TestRunner::new(config).run(&steps(false, 80), run).unwrap();
}

/// Executes the calls with `call` and compares outcomes and leases with the model: a map from containers to addresses.
fn compare_with_model(steps: &[Step], mut call: impl FnMut(Step, &str, &str, &Value) -> Outcome) {
    let data_dir = DataDir::new();
    let conf = conf(&data_dir);
    let mut leased: BTreeMap<u8, String> = BTreeMap::new();
    for step in steps {
        let id = format!("k{}", step.container);
        if step.add {
            let outcome = call(*step, "ADD", &id, &conf);
            let expected = !leased.contains_key(&step.container) && leased.len() < 10;
            assert_eq!(
                outcome.is_ok(),
                expected,
                "{step:?} with {leased:?}: {outcome:?}"
            );
            if expected {
                let address = addresses(&outcome).remove(0);
                assert!(
                    leased.values().all(|other| *other != address),
                    "{address} was leased twice"
                );
                leased.insert(step.container, address);
            }
        } else {
            call(*step, "DEL", &id, &conf).unwrap();
            leased.remove(&step.container);
        }
        let mut expected: Vec<&String> = leased.values().collect();
        expected.sort();
        assert_eq!(
            data_dir.addresses().iter().collect::<Vec<_>>(),
            expected,
            "after {step:?}"
        );
    }
    for (container, _) in leased {
        let step = Step {
            reference: container % 2 == 0 && steps.iter().any(|step| step.reference),
            add: false,
            container,
        };
        call(step, "DEL", &format!("k{container}"), &conf).unwrap();
    }
    assert_eq!(data_dir.addresses(), [""; 0]);
}

fn call_reference(program: &Path, command: &str, id: &str, conf: &Value) -> Outcome {
    #[allow(
        clippy::disallowed_methods,
        reason = "the reference plugin is a program"
    )]
    let mut child = Command::new(program)
        .env_clear()
        .envs([
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", id),
            ("CNI_IFNAME", "eth0"),
        ])
        .envs([
            ("CNI_NETNS", "/run/netns/none"),
            ("CNI_PATH", "/opt/cni/bin"),
            ("CNI_ARGS", ""),
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(conf.to_string().as_bytes())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    let document: Value = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
    match output.status.success() {
        true => Ok(document),
        false => Err((
            document["code"].as_u64().unwrap_or(0),
            document["msg"].to_string(),
        )),
    }
}
