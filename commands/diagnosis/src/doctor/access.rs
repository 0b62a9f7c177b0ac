//! Checks that Heddle's rules in ufw and firewalld admit no more traffic than `direct_access`
//! allows. The rules can become outdated, because the daemon does not update them: only commands
//! such as `heddle init` and `config set` do.

use std::path::Path;

use cni::files;
use local_node::firewall::firewalld::{REJECTING, TRUSTED_ZONE, ZONE_FILES};
use local_node::firewall::{Opening, UFW_COMMENT, UFW_RULES, openings};
use node_api::config::Config;
use node_api::tunnels::EncryptionMode;

use super::context::Context;
use super::problem::NodeProblem;

const REMEDY: &str = "heddle init";

pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let config = context.config;
    if !config.has_overlay_source() {
        return None;
    }
    let problems = [firewalld(context), ufw(config)];
    Some(problems.into_iter().flatten().collect())
}

fn firewalld(context: &Context) -> Option<NodeProblem> {
    // Most hosts have no such file.
    let zone = files::read_text(&Path::new(ZONE_FILES).join(format!("{TRUSTED_ZONE}.xml"))).ok()?;
    let has = |range| zone.contains(&format!("\"{range}\""));
    let cause = if !context.config.cluster_cidrs.iter().any(has) {
        return None;
    } else if !zone.contains(REJECTING) {
        "all ports of this host are open to the whole cluster"
    } else if !context.daemon_status()?.pod_cidrs.iter().all(has) {
        "the ports of this host are closed to its own containers"
    } else {
        return None;
    };
    Some(NodeProblem::warning("firewalld", cause, REMEDY))
}

fn ufw(config: &Config) -> Option<NodeProblem> {
    let is_for_all = |opening: &Opening| matches!(opening, Opening::Access { from: None, .. });
    if openings(config, EncryptionMode::stored(config))
        .iter()
        .any(is_for_all)
    {
        return None;
    }
    // Each rule has a line that ends with its source, its direction and its comment.
    let comment = hex::encode(UFW_COMMENT);
    let mut texts = UFW_RULES
        .iter()
        .flat_map(|file| files::read_text(file.as_ref()));
    let is_outdated = |line: &str| {
        line.contains(" route:allow ") && line.ends_with(&format!("/0 in comment={comment}"))
    };
    texts.any(|text| text.lines().any(is_outdated)).then(|| {
        NodeProblem::warning(
            "ufw",
            "Heddle's rule opens the published ports to everyone",
            REMEDY,
        )
    })
}
