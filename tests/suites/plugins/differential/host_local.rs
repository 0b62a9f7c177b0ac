//! `host-local`: addresses, gateways, routes and lease files.
use anyhow::{Context, ensure};
use lab::Result;
use serde_json::{Value, json};

use crate::plugins::differential::node_pair::{NodePair, VERSIONS, for_pod};

fn conf(version: &str, ipam: Value) -> Value {
    let mut ipam = ipam;
    ipam["type"] = "host-local".into();
    json!({"cniVersion": version, "name": "lab", "type": "host-local", "ipam": ipam})
}

/// Ranges in every notation, and the first version that can express the result: several addresses
/// of one family need 0.3.0.
fn ranges() -> [(Value, &'static str); 10] {
    [
        (json!({"subnet": "10.1.0.0/28"}), "0.1.0"),
        (
            json!({"subnet": "10.1.0.0/28", "rangeStart": "10.1.0.4", "rangeEnd": "10.1.0.6", "gateway": "10.1.0.5"}),
            "0.1.0",
        ),
        (
            json!({"subnet": "10.1.0.0/24", "routes": [{"dst": "0.0.0.0/0"}, {"dst": "10.9.0.0/16", "gw": "10.1.0.254"}]}),
            "0.1.0",
        ),
        (
            json!({"ranges": [[{"subnet": "10.1.0.0/28"}], [{"subnet": "fd01::/120"}]], "routes": [{"dst": "::/0"}, {"dst": "0.0.0.0/0", "gw": "10.1.0.1"}]}),
            "0.1.0",
        ),
        (
            json!({"ranges": [[{"subnet": "10.1.0.0/30"}, {"subnet": "10.2.0.0/30", "gateway": "10.2.0.2"}]]}),
            "0.1.0",
        ),
        (
            json!({"subnet": "fd01::/64", "rangeStart": "fd01::ffff", "resolvConf": "/run/resolv.conf"}),
            "0.1.0",
        ),
        (
            json!({"ranges": [[{"subnet": "10.1.0.0/29", "rangeStart": "10.1.0.0", "rangeEnd": "10.1.0.7"}]]}),
            "0.1.0",
        ),
        (
            json!({"subnet": "10.1.0.0/28", "ranges": [[{"subnet": "10.2.0.0/28"}], [{"subnet": "10.3.0.0/28"}]]}),
            "0.3.0",
        ),
        (
            json!({"ranges": [[{"subnet": "10.1.0.0/28"}], [{"subnet": "fd01::/120"}], [{"subnet": "10.2.0.0/28"}]]}),
            "0.3.0",
        ),
        (
            json!({"subnet": "10.1.0.0/28", "dataDir": "/var/lib/cni/networks/elsewhere"}),
            "0.1.0",
        ),
    ]
}

/// Allocates and releases addresses; a released address is not reused immediately.
pub fn leases_match() -> Result {
    for version in VERSIONS {
        for (ipam, since) in ranges() {
            if version >= since {
                compare_leases(&conf(version, ipam.clone()))
                    .with_context(|| format!("cniVersion {version}, {ipam}"))?;
            }
        }
    }
    Ok(())
}

fn compare_leases(conf: &Value) -> Result {
    let nodes = NodePair::new(&[])?;
    nodes.sh("printf 'nameserver 192.0.2.53\\nsearch a b\\n# no\\ndomain c\\noptions ndots:2 x\\n' > /run/resolv.conf")?;
    let first = nodes.call("ADD", conf, for_pod("a"))?.results()?;
    nodes.call("ADD", conf, for_pod("b"))?.results()?;
    // A second address for the same attachment is rejected; another interface can have one.
    nodes.call("ADD", conf, for_pod("a"))?.failures(4)?;
    let second = |call: lab::Call| for_pod("a")(call).ifname("eth1");
    nodes.call("ADD", conf, second)?.same_outcome(11)?;
    nodes.same_leases()?;
    let check = nodes.check(conf, &first, for_pod("a"))?;
    match conf["cniVersion"].as_str() < Some("0.4.0") {
        true => check.failures(1).map(drop)?,
        false => check.done()?,
    }
    for pod in ["a", "a", "never"] {
        nodes.call("DEL", conf, for_pod(pod))?.done()?;
        nodes.same_leases()?;
    }
    if conf["cniVersion"].as_str() >= Some("0.4.0") {
        nodes.check(conf, &first, for_pod("never"))?.failures(999)?;
    }
    for pod in ["c", "d"] {
        nodes.call("ADD", conf, for_pod(pod))?.same_outcome(11)?;
        nodes.same_leases()?;
    }
    Ok(())
}

/// Requests for specific addresses, from every source.
pub fn requested_addresses_match() -> Result {
    let plain = json!({"ranges": [[{"subnet": "10.1.0.0/24"}], [{"subnet": "fd01::/64"}]]});
    let table = [
        ("IP=10.1.0.7", json!({})),
        ("IP=10.1.0.7;IgnoreUnknown=1;K8S_POD_NAME=x", json!({})),
        ("IgnoreUnknown=true;ip=10.1.0.7", json!({})),
        ("IP=fd01::7", json!({})),
        (
            "",
            json!({"args": {"cni": {"ips": ["10.1.0.9", "fd01::9"]}}}),
        ),
        ("", json!({"args": {"cni": {"ips": ["10.1.0.9/16"]}}})),
        (
            "",
            json!({"runtimeConfig": {"ips": ["10.1.0.10", "fd01::a/120"]}}),
        ),
        (
            "IP=10.1.0.7",
            json!({"runtimeConfig": {"ips": ["fd01::b"]}}),
        ),
        (
            "",
            json!({"runtimeConfig": {"ipRanges": [[{"subnet": "10.5.0.0/24", "rangeStart": "10.5.0.20"}]]}}),
        ),
    ];
    for version in ["0.3.0", "0.3.1", "0.4.0", "1.0.0"] {
        for (args, changes) in &table {
            let nodes = NodePair::new(&[])?;
            let conf = lab::conf::with(conf(version, plain.clone()), changes.clone());
            let what = || format!("cniVersion {version}, {args:?}, {changes}");
            let request = |call: lab::Call| for_pod("a")(call).args(args);
            nodes
                .call("ADD", &conf, request)?
                .results()
                .with_context(what)?;
            nodes.same_requested_leases().with_context(what)?;
            // Another container requests the same addresses: they are taken, unless the request was
            // a range.
            let again = nodes.call("ADD", &conf, |call| for_pod("b")(call).args(args))?;
            again.same_outcome(7).with_context(what)?;
            nodes.same_requested_leases().with_context(what)?;
            nodes.call("DEL", &conf, request)?.done()?;
            nodes.same_requested_leases().with_context(what)?;
        }
    }
    Ok(())
}

/// Invalid requests and ranges, and Heddle's error codes. No lease is written.
pub fn rejects_the_same_configurations() -> Result {
    let plain = || json!({"subnet": "10.1.0.0/24"});
    let none = || json!({});
    let table = [
        ("IP=10.1.0.1", plain(), none(), 7),
        ("IP=10.2.0.1", plain(), none(), 7),
        ("IP=x", plain(), none(), 4),
        ("K8S_POD_NAME=x", plain(), none(), 4),
        ("IP=10.1.0.5;", plain(), none(), 4),
        ("", plain(), json!({"args": {"cni": {"ips": ["ten"]}}}), 7),
        (
            "",
            plain(),
            json!({"runtimeConfig": {"ips": ["10.1.0.5", "10.1.0.6"]}}),
            7,
        ),
        ("", json!({}), none(), 7),
        ("", json!({"subnet": "10.1.0.1/24"}), none(), 7),
        ("", json!({"subnet": "10.1.0.0/31"}), none(), 7),
        ("", json!({"subnet": "fd01::/127"}), none(), 7),
        ("", json!({"subnet": "10.1.0.0/33"}), none(), 7),
        (
            "",
            json!({"subnet": "10.1.0.0/24", "rangeStart": "10.2.0.1"}),
            none(),
            7,
        ),
        (
            "",
            json!({"subnet": "10.1.0.0/24", "rangeStart": "10.1.0.9", "rangeEnd": "10.1.0.8"}),
            none(),
            7,
        ),
        (
            "",
            json!({"ranges": [[{"subnet": "10.1.0.0/24"}, {"subnet": "fd01::/64"}]]}),
            none(),
            7,
        ),
        (
            "",
            json!({"ranges": [[{"subnet": "10.1.0.0/24"}], [{"subnet": "10.1.0.128/25"}]]}),
            none(),
            7,
        ),
        ("", json!({"ranges": [[]]}), none(), 7),
        ("", json!({"ranges": "10.1.0.0/24"}), none(), 7),
        (
            "",
            json!({"subnet": "10.1.0.0/24", "routes": [{"dst": "10.1.0.0"}]}),
            none(),
            7,
        ),
        (
            "",
            json!({"subnet": "10.1.0.0/24", "resolvConf": "/run/no-such-file"}),
            none(),
            7,
        ),
    ];
    for (args, ipam, changes, code) in table {
        let nodes = NodePair::new(&[])?;
        let conf = lab::conf::with(conf("1.0.0", ipam.clone()), changes.clone());
        let replies = nodes.call("ADD", &conf, |call| for_pod("a")(call).args(args))?;
        replies
            .failures(code)
            .with_context(|| format!("{args:?}, {ipam}, {changes}"))?;
    }
    let several = json!({"ranges": [[{"subnet": "10.1.0.0/24"}], [{"subnet": "10.2.0.0/24"}]]});
    for version in ["0.1.0", "0.2.0"] {
        NodePair::new(&[])?
            .call("ADD", &conf(version, several.clone()), for_pod("a"))?
            .failures(7)
            .context(version)?;
    }
    Ok(())
}

/// When no address is left, both return the same message; a released address can be used again.
pub fn exhausted_ranges_match() -> Result {
    let table = [
        json!({"subnet": "10.1.0.0/29"}),
        json!({"ranges": [[{"subnet": "10.1.0.0/30"}, {"subnet": "10.2.0.0/29", "rangeStart": "10.2.0.5"}]]}),
        json!({"ranges": [[{"subnet": "fd01::/64"}], [{"subnet": "10.1.0.0/30"}]]}),
    ];
    for ipam in table {
        let (nodes, conf) = (NodePair::new(&[])?, conf("1.0.0", ipam));
        let mut allocated = 0;
        let [reference, heddle] = loop {
            let replies = nodes.call("ADD", &conf, for_pod(&format!("pod{allocated}")))?;
            if replies.results().is_err() {
                break replies.failures(11)?;
            }
            allocated += 1;
            ensure!(allocated < 10, "more addresses than the range has");
        };
        ensure!(allocated > 0, "no address was allocated");
        ensure!(
            heddle.starts_with(&reference),
            "the reference: {reference:?}, Heddle: {heddle:?}"
        );
        nodes.same_leases()?;
        nodes.call("DEL", &conf, for_pod("pod0"))?.done()?;
        nodes.call("ADD", &conf, for_pod("again"))?.results()?;
        nodes.same_leases()?;
    }
    Ok(())
}
