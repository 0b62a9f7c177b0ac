//! Losses between nodes that take the daemon some seconds to notice.

use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::overlay::Cluster;

use super::{doctor, problems};

/// The two commands that gate a rolling upgrade.
pub fn node_that_is_cut_off_fails_right_after_its_start() -> Result {
    let mut cluster = Cluster::fixed("")?;
    sh(
        cluster.fabric.space(),
        "nft 'table inet block { chain c { type filter hook forward priority 0; udp dport { 7947, 8472 } drop; }; }'",
    )?;
    let n3 = &mut cluster.members[2];
    n3.stop(false)?;
    n3.start()?;
    n3.heddle("status --wait=60").ok()?;
    let (success, findings) = doctor(n3, "")?;
    let mut texts = problems(&findings).filter_map(|problem| problem["text"].as_str());
    ensure!(
        !success && texts.any(|text| text.starts_with("n1: unreachable")),
        "{findings:#?}"
    );
    Ok(())
}
