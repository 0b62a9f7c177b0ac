//! `static`: every source of addresses, in each version.
use anyhow::Context;
use lab::Result;
use serde_json::{Value, json};

use crate::plugins::differential::node_pair::{NodePair, VERSIONS, for_pod};

fn conf(version: &str, ipam: &Value, changes: &Value) -> Value {
    let mut ipam = ipam.clone();
    ipam["type"] = "static".into();
    let conf = json!({"cniVersion": version, "name": "lab", "type": "static", "ipam": ipam});
    lab::conf::with(conf, changes.clone())
}

/// GATEWAY is tested with addresses from IP only: the reference plugin reads it before the
/// addresses of the configuration and never applies it to them; Heddle does.
pub fn results_match() -> Result {
    let one = || json!({"addresses": [{"address": "10.1.0.5/24", "gateway": "10.1.0.254"}]});
    let both = || {
        json!({"addresses": [{"address": "10.1.0.5/24"}, {"address": "fd01::5/64", "gateway": "fd01::1"}],
        "routes": [{"dst": "0.0.0.0/0"}, {"dst": "10.9.0.0/16", "gw": "10.1.0.9"}, {"dst": "::/0", "gw": "fd01::1"}],
        "dns": {"nameservers": ["192.0.2.53"], "domain": "x", "search": ["a", "b"], "options": ["ndots:2"]}})
    };
    let none = || json!({});
    let table = [
        ("", one(), none(), "0.1.0"),
        ("", both(), none(), "0.1.0"),
        ("IP=10.1.0.7/24", json!({}), none(), "0.1.0"),
        (
            "IP=10.1.0.7/24,fd01::7/64;GATEWAY=10.1.0.1,fd01::1;IgnoreUnknown=1;K8S_POD_NAME=x",
            json!({}),
            none(),
            "0.1.0",
        ),
        (
            "",
            one(),
            json!({"args": {"cni": {"ips": ["10.1.0.8/24"]}}}),
            "0.1.0",
        ),
        (
            "",
            one(),
            json!({"runtimeConfig": {"ips": ["10.1.0.9/24", "fd01::9/64"]}}),
            "0.1.0",
        ),
        (
            "IP=10.2.0.7/24",
            one(),
            json!({"args": {"cni": {"ips": ["10.1.0.8/24"]}}, "runtimeConfig": {"ips": ["10.1.0.9/24"]}}),
            "0.1.0",
        ),
        ("IP=10.2.0.7/24", one(), none(), "0.3.0"),
        (
            "IP=10.1.0.7/24, fd01::7/64;GATEWAY=10.1.0.1, fd01::1",
            json!({}),
            none(),
            "0.1.0",
        ),
        (
            "",
            json!({"addresses": [{"address": "POD_IP"}]}),
            json!({"runtimeConfig": {"ips": ["10.1.0.9/24"]}}),
            "0.1.0",
        ),
        (
            "",
            json!({"addresses": [{"address": "10.1.0.5/24"}], "routes": [
            {"dst": "10.9.0.0/16", "gw": "10.1.0.1"}, {"dst": "10.9.0.0/16", "gw": "10.1.0.2"}]}),
            none(),
            "0.1.0",
        ),
    ];
    for version in VERSIONS {
        for (args, ipam, changes, since) in &table {
            if version < *since {
                continue;
            }
            let what = || format!("cniVersion {version}, {args:?}, {ipam}, {changes}");
            let (nodes, conf) = (NodePair::new(&[])?, conf(version, ipam, changes));
            let prepare = |call: lab::Call| for_pod("a")(call).args(args);
            let results = nodes
                .call("ADD", &conf, prepare)?
                .results()
                .with_context(what)?;
            let check = nodes.check(&conf, &results, prepare)?;
            match version < "0.4.0" {
                true => check.failures(1).map(drop).with_context(what)?,
                false => check.done().with_context(what)?,
            }
            for _ in 0..2 {
                nodes
                    .call("DEL", &conf, prepare)?
                    .done()
                    .with_context(what)?;
            }
        }
    }
    Ok(())
}

pub fn rejects_the_same_configurations() -> Result {
    let table = [
        (
            "",
            json!({"addresses": [{"address": "10.1.0.5"}]}),
            json!({}),
            7,
        ),
        ("IP=10.1.0.5", json!({}), json!({}), 4),
        (
            "",
            json!({}),
            json!({"args": {"cni": {"ips": ["10.1.0.5"]}}}),
            7,
        ),
        ("", json!({}), json!({"runtimeConfig": {"ips": ["x"]}}), 7),
        (
            "GATEWAY=x",
            json!({"addresses": [{"address": "10.1.0.5/24"}]}),
            json!({}),
            4,
        ),
        ("", json!({}), json!({"ipam": null}), 7),
        ("NOT=known", json!({}), json!({}), 4),
    ];
    for (args, ipam, changes, code) in table {
        let conf = conf("1.0.0", &ipam, &changes);
        let replies =
            NodePair::new(&[])?.call("ADD", &conf, |call| for_pod("a")(call).args(args))?;
        replies
            .failures(code)
            .with_context(|| format!("{args:?}, {ipam}, {changes}"))?;
    }
    let several = json!({"addresses": [{"address": "10.1.0.5/24"}, {"address": "10.1.0.6/24"}]});
    for version in ["0.1.0", "0.2.0"] {
        let replies =
            NodePair::new(&[])?.call("ADD", &conf(version, &several, &json!({})), for_pod("a"))?;
        replies.failures(7).context(version)?;
    }
    Ok(())
}
