//! The behaviour that all plugins share: VERSION, and the rejection of calls that violate the
//! protocol.
use anyhow::{Context, ensure};
use lab::{Call, Result};
use serde_json::{Value, json};

use crate::plugins::differential::node_pair::{NodePair, VERSIONS, for_pod};

const TYPES: [&str; 4] = ["bridge", "host-local", "static", "loopback"];

/// Heddle supports the versions of the reference plugins and 1.1.0. The `cniVersion` of the reply
/// is not compared: the reference plugins return their newest version, Heddle returns the requested
/// one, as the specification says.
pub fn supported_versions_match() -> Result {
    let nodes = NodePair::new(&[])?;
    for kind in TYPES {
        for stdin in VERSIONS
            .map(|version| json!({"cniVersion": version}).to_string())
            .iter()
            .map(String::as_str)
            .chain(["{}", ""])
        {
            let conf = json!({"type": kind});
            let replies = nodes.call("VERSION", &conf, |call| call.stdin(stdin))?;
            let mut known = replies.reference.result()?["supportedVersions"].clone();
            let list = known.as_array_mut().context("no list")?;
            if !list.contains(&json!("1.1.0")) {
                list.push("1.1.0".into());
            }
            ensure!(
                replies.heddle.result()?["supportedVersions"] == known,
                "{kind}, {stdin:?}"
            );
        }
    }
    Ok(())
}

/// Calls that violate the protocol, and Heddle's error codes. An empty `CNI_PATH` is not among
/// them: the specification calls it optional, and Heddle needs it only to find external IPAM
/// plugins.
pub fn rejects_the_same_calls() -> Result {
    type Change = fn(Call) -> Call;
    let table: [(&str, &str, Change, u64); 15] = [
        ("no container", "ADD", |call| call.id(""), 4),
        ("a container with a slash", "ADD", |call| call.id("a/b"), 4),
        (
            "a container that begins with a dot",
            "ADD",
            |call| call.id(".a"),
            4,
        ),
        ("no netns", "ADD", |call| call.netns(""), 4),
        ("no interface", "ADD", |call| call.ifname(""), 4),
        (
            "an interface name that is too long",
            "ADD",
            |call| call.ifname("sixteen-letters0"),
            4,
        ),
        (
            "an interface with a slash",
            "ADD",
            |call| call.ifname("a/b"),
            4,
        ),
        ("an interface called dot", "ADD", |call| call.ifname("."), 4),
        ("an unknown command", "FETCH", |call| call, 4),
        ("no JSON", "ADD", |call| call.stdin("nonsense"), 6),
        ("empty stdin", "ADD", |call| call.stdin(""), 6),
        (
            "no name",
            "ADD",
            |call| call.stdin(r#"{"cniVersion": "1.0.0"}"#),
            7,
        ),
        (
            "a bad name",
            "ADD",
            |call| call.stdin(r#"{"cniVersion": "1.0.0", "name": "a b"}"#),
            7,
        ),
        (
            "an unsupported version",
            "ADD",
            |call| call.stdin(r#"{"cniVersion": "9.0.0", "name": "lab"}"#),
            1,
        ),
        (
            "an invalid version",
            "ADD",
            |call| call.stdin(r#"{"cniVersion": "one", "name": "lab"}"#),
            1,
        ),
    ];
    let nodes = NodePair::new(&["one"])?;
    for kind in TYPES {
        let conf: Value = json!({"cniVersion": "1.0.0", "name": "lab", "type": kind});
        for (what, command, change, code) in table {
            // The program is set explicitly, because stdin may contain no configuration.
            let replies = nodes.call(command, &conf, |call| {
                change(for_pod("one")(call)).program(kind)
            })?;
            replies
                .failures(code)
                .with_context(|| format!("{kind}: {what}"))?;
        }
    }
    Ok(())
}
