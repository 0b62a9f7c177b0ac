//! Files of the daemon, with its directories below a world-writable one.
use std::path::Path;

use anyhow::ensure;
use lab::overlay::Member;
use lab::{Fabric, Result};

use crate::symlinks::{
    SHARED, TARGET_DIR, TARGET_FILE, create_link, create_targets, ensure_unchanged,
};

fn member(name: &str) -> Result<(Fabric, Member)> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let config = format!(
        "electors = [\"192.0.1.11\"]\nkeys = [\"the secret of this laboratory\"]\nrun_dir = \"{SHARED}/run\"\n\
         state_dir = \"{SHARED}/state\"\ncni_conf_dir = \"{SHARED}/net.d\""
    );
    let member = Member::new(&fabric, name, 1, 11, &config)?;
    member.node.run(create_targets)?;
    Ok((fabric, member))
}

/// Every name that the daemon writes is a link. The daemon must still become ready.
pub fn files_do_not_follow_links() -> Result {
    let (_fabric, mut member) = member("n1")?;
    let names = [
        "run/heddle.sock",
        "run/heddle.new",
        "run/cni-calls",
        "run/cni-calls.new",
        "run/cni-status",
        "run/cni-status.new",
        "state/gossip.json.new",
        "state/gossip.new",
        "state/sysctls.new",
        "state/sysctls.json",
        "net.d/10-heddle.conflist",
    ];
    member.node.run(|| -> Result {
        for name in names {
            create_link(&Path::new(SHARED).join(name), TARGET_FILE)?;
        }
        Ok(())
    })?;
    member.start()?;
    member.wait_ready(0)?;
    member.stop(false)?;
    ensure_unchanged(&member.node, "the daemon")?;
    // It does not start if its lock file is a link.
    member.node.run(|| -> Result {
        std::fs::remove_file(format!("{SHARED}/run/lock"))?;
        create_link(&Path::new(SHARED).join("run/lock"), TARGET_FILE)
    })?;
    let output = member.heddle("daemon").output()?;
    ensure!(
        !output.status.success() && output.stderr.contains("/run/lock"),
        "{output:?}"
    );
    ensure_unchanged(&member.node, "the daemon's lock")
}

/// The daemon does not start if one of its directories is a link of another user, and names the
/// directory.
pub fn linked_directories_are_rejected() -> Result {
    for name in ["run", "state", "net.d"] {
        let (_fabric, member) = member("n1")?;
        member
            .node
            .run(|| create_link(&Path::new(SHARED).join(name), TARGET_DIR))?;
        let output = member.heddle("daemon").output()?;
        ensure!(
            !output.status.success() && output.stderr.contains("symbolic link"),
            "{name}: {output:?}"
        );
        ensure_unchanged(&member.node, name)?;
    }
    Ok(())
}
