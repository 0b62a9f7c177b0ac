//! `heddle join` on a host whose configuration names a cluster: a repetition, or the return of a node that cannot come back by itself.
//!
//! The *standing* is what the host's stored gossip state says: the host has not met the cluster yet (`New`), is the
//! node with a certain node key (`Member`), was removed or has a damaged state (`Ended`), or has lost its state
//! (`Lost`). The *issuer* is the node that has created the token, and the *admission* is its answer. The *installation*
//! is the stored state with the node key, which is the node's identity.

use cli_common::output::{Failure, Result, print};
use node_api::config::{Config, ConfigText, MembershipKind, Secret};
use node_host::host_addresses;
use overlay_daemon::commands::{
    Admission, AdmittedAs, Standing, Token, end_installation, request_admission, standing,
};
use overlay_daemon::inspect::keys_in_force;

use super::draft::{AUTOMATIC_ELECTORS, expect_unchanged};
use super::readiness::Role;
use super::service::{self, Start};
use crate::cli::Settings;

/// Only starts the daemon if the node has a key of the token's cluster. Otherwise asks the issuer to admit the node again,
/// and restarts the daemon with the settings in the answer.
pub async fn run(
    token: &Token,
    text: ConfigText,
    settings: &Settings,
    start: &Start,
) -> Result<()> {
    let config = settings.load()?;
    if config.membership != MembershipKind::Gossip {
        return Err(other_cluster(settings));
    }
    // A node that still has its own key can prove with it that it is a member.
    let node_key = match standing(&config) {
        Standing::Ended | Standing::Lost => None,
        Standing::New | Standing::Member(_) if has_key_of(token, &config)? => {
            expect_unchanged(settings, start, None)?;
            // The configuration stays as it is. No peer is awaited, because the node may be the only one.
            start.run(settings, None, Role::Joining(0)).await?;
            return Ok(());
        }
        // A host without a key of the token's cluster and without a node key was configured for another cluster.
        Standing::New => return Err(other_cluster(settings)),
        Standing::Member(key) => Some(key),
    };
    expect_unchanged(settings, start, None)?;
    let admission = request_admission(token, &config.node_name, node_key).await?;
    print_succession(&admission, &config.node_name)?;
    let text = with_admission(text, &admission)?;
    let admitted = text.parse(host_addresses).map_err(Failure::configuration)?;
    if admitted.cluster_identity() != config.cluster_identity() {
        return Err(other_cluster(settings));
    }
    service::stop_daemon(settings, &config).await?;
    // The host joins as a new node, so its former identity is void. That can only be removed while no daemon runs.
    if !is_member(&admission) {
        end_installation(&config)?;
    }
    // The issuer has just answered, so there is at least one peer to wait for.
    start.run(settings, Some(&text), Role::Joining(1)).await?;
    Ok(())
}

/// Prints if this host takes the place of a node with its name, since the operator may have chosen that name by mistake.
pub fn print_succession(admission: &Admission, name: &str) -> Result<()> {
    if admission.admitted_as == Some(AdmittedAs::Successor) {
        print(&format!(
            "this host replaces the node {name}, which does not answer"
        ))?;
    }
    Ok(())
}

/// Whether the token is for a cluster with a gossip key that this node has, in its file or in force.
fn has_key_of(token: &Token, config: &Config) -> Result<bool> {
    // The keys in the file may have been replaced, but they identify the token with which this node joined.
    let in_force = keys_in_force(config)?;
    let keys = config.keys.iter().map(Secret::reveal);
    Ok(token.is_for_cluster_with(keys.chain(in_force.iter().map(|key| key.reveal()))))
}

/// Whether the issuer has recognised this host as the node that it was.
fn is_member(admission: &Admission) -> bool {
    admission.admitted_as == Some(AdmittedAs::Member)
}

/// The configuration with the settings of an admission. A member knows the electors, and takes only the gossip keys.
fn with_admission(mut text: ConfigText, admission: &Admission) -> Result<ConfigText> {
    let mut values = admission.settings.clone();
    if is_member(admission) {
        values.retain(|key, _| key == "keys");
    } else {
        // `heddle init` sets this key on the first node only, and the host now joins as a further one.
        text.unset(AUTOMATIC_ELECTORS)?;
    }
    text.set(&values)?;
    Ok(text)
}

fn other_cluster(settings: &Settings) -> Failure {
    Failure::new(format!(
        "cannot join: by {}, this host is a node of another cluster: run `heddle leave` first",
        settings.config.display()
    ))
}
