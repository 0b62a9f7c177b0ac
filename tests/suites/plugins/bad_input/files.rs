//! Files and standard input that are too large, not regular, or in another encoding.
use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, NODES};
use lab::{Node, Plugins, Result, conf, find};
use serde_json::json;

use super::configuration::expect_rejection;

/// Commands that create the file after them, and a part of the message.
const UNREADABLE: [(&str, &str); 4] = [
    ("truncate --size 1G", "the maximum is"),
    ("mkfifo", "not a regular file"),
    ("ln -s /dev/zero", "not a regular file"),
    (
        "printf '\\377\\376a\\0' >",
        "byte order mark (BOM) of UTF-16",
    ),
];

pub fn unreadable_configurations_are_rejected() -> Result {
    let node = Node::new("n1")?;
    let files = r#"
        cd /run
        echo 'membership = "kubernetes"' >kubernetes.toml
        echo 'kubeconfig = "/run/kubeconfig"' >>kubernetes.toml
        echo '{current-context: a, contexts: [{name: a, context: {cluster: a, user: a}}], users: [{name: a, user: {tokenFile: bad}}]}' >kubeconfig"#;
    sh(node.space(), files)?;
    let check = |file| {
        node.command(find::heddle()?)
            .args(["--config", file, "config", "check"])
            .output()
    };
    for (command, part) in UNREADABLE {
        sh(node.space(), &format!("rm -f /run/bad; {command} /run/bad"))?;
        expect_rejection(&check("/run/bad")?, &["/run/bad", part])?;
        if !part.contains("UTF-16") {
            expect_rejection(&check("/run/kubernetes.toml")?, &["/run/bad", part])?;
        }
    }
    Ok(())
}

pub fn daemon_keeps_the_nodes_of_the_last_good_file() -> Result {
    let cluster = Cluster::fixed("")?;
    let first = &cluster.members[0];
    for (command, part) in UNREADABLE
        .into_iter()
        .chain([("touch", "contains no node")])
    {
        sh(
            first.node.space(),
            &format!("cd /etc/heddle; {command} new; mv new nodes.toml"),
        )?;
        let status =
            first.wait_for(part, |status| status["problems"].to_string().contains(part))?;
        ensure!(
            status["peers"]["n2"].is_object() && status["peers"]["n3"].is_object(),
            "{status:#}"
        );
        cluster.write_nodes(&NODES)?;
        first.wait_for("the restored file", |status| {
            !status["problems"].to_string().contains("nodes.toml")
        })?;
    }
    Ok(())
}

pub fn plugins_name_the_limit_and_the_byte_order_mark() -> Result {
    let node = Node::new("n1")?;
    let plugins = Plugins::heddle(&node)?;
    let pod = node.pod("x")?;
    let conf = conf::bridge(json!({}));
    let marked = plugins
        .call("ADD", &conf)
        .pod(&pod)
        .stdin(format!("\u{feff}{conf}"));
    let (code, message) = marked.send()?.failure()?;
    ensure!(
        code == 6 && message.contains("byte order mark"),
        "{message}"
    );
    for (script, part) in [
        (
            "head -c 9M /dev/zero | CNI_COMMAND=ADD /opt/cni/bin/bridge",
            "(8 MiB)",
        ),
        (
            "printf '\\357\\273\\277{}' >/etc/cni/net.d/a.conflist; /opt/cni/bin/heddle-cni cnitool add a /run/netns/x",
            "byte order mark",
        ),
    ] {
        let output = sh(node.space(), &format!("{script} 2>&1 || echo failed"))?;
        ensure!(
            output.contains(part) && output.contains("failed"),
            "{output}"
        );
    }
    Ok(())
}
