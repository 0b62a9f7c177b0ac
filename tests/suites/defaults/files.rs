//! Checks that Heddle's commands neither disclose secrets nor delete the operator's files.

use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::overlay::{Internet, PROGRAM};

use crate::host::{single_node, start};

pub fn report_has_no_secret() -> Result {
    const SECRETS: [&str; 3] = [
        "5ec2e75e-c2e75ec2-e75ec2e7-5ec2e7aa",
        "5ec2:e75e:c2e7:5ec2:e75e:c2e7:5ec2:e7aa",
        "the mesh's token",
    ];
    let [fast_open, stable, token] = SECRETS;
    let mut cluster = single_node(&format!(
        "chained_plugins = [{{type = \"mesh\", token = \"{token}\"}}]"
    ))?;
    start(&mut cluster)?;
    let content = sh(
        cluster.members[0].node.space(),
        &format!(
            "sysctl -qw net.ipv4.tcp_fastopen_key={fast_open} net.ipv6.conf.eth0.stable_secret={stable}
             cd /run; {PROGRAM} report >/dev/null; tar -xOf heddle-report-*.tar"
        ),
    )?;
    for text in [
        "net.ipv4.conf.eth0.rp_filter",
        "net.ipv4.ip_forward",
        "mesh",
    ] {
        ensure!(content.contains(text), "{text} is missing");
    }
    for secret in SECRETS {
        ensure!(!content.contains(secret), "{secret} is in the report");
    }
    Ok(())
}

pub fn leaving_keeps_the_operators_files() -> Result {
    let internet = Internet::new()?;
    let mut host = internet.server("n1", 11)?;
    host.init("")?;
    let copy = "cd /var/lib/heddle; mkdir notes; cp /etc/heddle/heddle.toml copy";
    sh(host.node.space(), copy)?;
    host.stop(false)?;
    let output = host.heddle("leave --force").ok()?;
    let notice = "kept /var/lib/heddle/copy, which has a secret";
    ensure!(
        output.matches("kept ").count() == 1 && output.contains(notice),
        "{output}"
    );
    let left = sh(
        host.node.space(),
        "ls -A /var/lib/heddle; ! test -e /run/heddle",
    )?;
    assert_eq!(left.trim(), "copy\nnotes");
    Ok(())
}
