//! `heddle join` on a host whose configuration names a cluster: a repetition, or the return of a node that cannot come back by itself.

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
    let standing = standing(&config);
    let node_key = match standing {
        Standing::Ended | Standing::Lost => None,
        Standing::New | Standing::Member(_) if has_key_of(token, &config)? => {
            expect_unchanged(settings, start, None)?;
            start.run(settings, None, Role::Joining(0)).await?;
            return Ok(());
        }
        Standing::New => return Err(other_cluster(settings)),
        Standing::Member(key) => Some(key),
    };
    expect_unchanged(settings, start, None)?;
    let admission = request_admission(token, &config.node_name, node_key).await?;
    print_succession(&admission, &config.node_name)?;
    let is_member = admission.admitted_as == Some(AdmittedAs::Member);
    let text = with_admission(text, &admission, is_member)?;
    let admitted = text.parse(host_addresses).map_err(Failure::configuration)?;
    if admitted.cluster_identity() != config.cluster_identity() {
        return Err(other_cluster(settings));
    }
    service::stop_daemon(settings, &config).await?;
    if !is_member {
        end_installation(&config)?;
    }
    start.run(settings, Some(&text), Role::Joining(1)).await?;
    Ok(())
}

/// The operator may have chosen the name of another host by mistake.
pub fn print_succession(admission: &Admission, name: &str) -> Result<()> {
    if admission.admitted_as == Some(AdmittedAs::Successor) {
        print(&format!(
            "this host replaces the node {name}, which does not answer"
        ))?;
    }
    Ok(())
}

fn has_key_of(token: &Token, config: &Config) -> Result<bool> {
    // Those of the file may have been replaced, but they identify the token with which this node joined.
    let in_force = keys_in_force(config)?;
    let keys = config.keys.iter().map(Secret::reveal);
    Ok(token.is_for_cluster_with(keys.chain(in_force.iter().map(|key| key.reveal()))))
}

/// A member knows the electors, and needs only the keys.
fn with_admission(
    mut text: ConfigText,
    admission: &Admission,
    is_member: bool,
) -> Result<ConfigText> {
    let mut values = admission.settings.clone();
    if is_member {
        values.retain(|key, _| key == "keys");
    } else {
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
