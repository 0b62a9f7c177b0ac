//! A cluster with two versions of the daemon, upgraded and downgraded node by node.
use std::env;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use lab::overlay::{Cluster, Member};
use lab::probe::ping;
use lab::{Result, find};

use crate::chaos::{node_cidrs, one_elector};

/// The environment variable with the path of an earlier `heddle`.
pub const OLD_PROGRAM: &str = "HEDDLE_BEFORE";

/// With every mixture of the two versions, all peers are established, the node CIDRs stay, and all pods reach each other.
pub fn mixed_versions_form_one_cluster() -> Result {
    let old = env::var_os(OLD_PROGRAM).context(OLD_PROGRAM)?;
    let new = find::heddle()?;
    let mut cluster = Cluster::new(&one_elector())?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let before = node_cidrs(&cluster)?;
    for program in [Path::new(&old), &new] {
        for index in 0..3 {
            replace_program(&mut cluster.members[index], program)?;
            cluster
                .ready()
                .with_context(|| format!("n{} with {}", index + 1, program.display()))?;
            let now = node_cidrs(&cluster)?;
            ensure!(now == before, "node CIDRs {now:?} instead of {before:?}");
            for from in &pods {
                for to in pods.iter().filter(|to| to.addresses != from.addresses) {
                    ping(from.pod.space(), to.addresses[0])?;
                }
            }
        }
    }
    Ok(())
}

/// Stops the daemon, replaces the program, and starts it again.
fn replace_program(member: &mut Member, program: &Path) -> Result {
    let program = fs::read(program).with_context(|| program.display().to_string())?;
    member.stop(false)?;
    member.replace_program(&program)?;
    member.start()
}
