//! `heddle join` on a host that is already configured for a cluster. The operator is either
//! rerunning the command, or repairing a node that can't reconnect to the cluster by itself.

use cli_common::output::{Failure, Result, print, print_error};
use itertools::Itertools;
use netlink::Handle;
use node_api::config::{Config, ConfigText, MembershipKind, Secret};
use node_api::status::{PeerState, Status};
use node_host::host_addresses;
use overlay_daemon::commands::{
    AdmittedAs, InstallationState, Introduction, Token, end_installation, installation_state,
    request_admission,
};
use overlay_daemon::inspect::{self, applied_keys};
use toml::Table;

use super::admission::{accept_name, check_tunnels, is_host_name, keep_encryption};
use super::first_join::join_as_new;
use crate::draft::{
    AUTOMATIC_ELECTORS, DIRECT_ACCESS, PREFER_IPV4, check_options_match_file, set_public_address,
    set_trusted_networks,
};
use crate::launch::{Launcher, NewConfig};
use crate::readiness::Role;
use crate::service;
use crate::settings::Settings;
use crate::tunnels::{self, ENCRYPTION};

/// Settings that an existing member doesn't copy from the issuer. `electors` is among them because
/// the daemon would take an edit of that key as the operator's request to change the electors.
const OWN_SETTINGS: [&str; 5] = [
    "electors",
    "network",
    "names_port",
    DIRECT_ACCESS,
    PREFER_IPV4,
];

/// Starts the daemon with the existing configuration. If the node then doesn't work, repairs it
/// with the issuer's settings. If the node's state or gossip key shows that it cannot work, goes
/// straight to the repair.
pub async fn run(token: &Token, text: ConfigText, launcher: &Launcher<'_>) -> Result<()> {
    let settings = launcher.settings;
    let config = settings.load()?;
    if config.membership != MembershipKind::Gossip {
        return Err(other_cluster(settings));
    }
    let has_gossip_key = has_key_of(token, &config);
    let unchanged = check_options_match_file(settings, launcher.options, None);
    let may_work = match installation_state(&config) {
        InstallationState::New if !has_gossip_key => return Err(other_cluster(settings)),
        InstallationState::New | InstallationState::Joined(_) => {
            unchanged.map(|()| has_gossip_key)?
        }
        InstallationState::Lost => unchanged.map(|()| false)?,
        InstallationState::Joining => has_gossip_key && unchanged.is_ok(),
        InstallationState::Ended => false,
    };
    let mut repair = Repair {
        token,
        launcher,
        config: &config,
        has_gossip_key,
        keeps_settings: false,
    };
    if !may_work {
        return repair.run(text).await.map(drop);
    }
    // Don't wait for a peer, because this may be the only node.
    let first = launcher.run(None, Role::Joining(0)).await;
    if first
        .as_ref()
        .is_ok_and(|status| status.as_ref().is_none_or(works))
    {
        return Ok(());
    }
    repair.keeps_settings = matches!(&first, Ok(Some(status)) if reaches_most(status));
    match repair.run(text).await {
        Ok(true) => return Ok(()),
        Ok(false) => {}
        Err(failure) => print_error(&format!("warning: cannot repair this node: {failure}")),
    }
    first.map(drop)
}

/// Whether the node works, meaning that no peer is unreachable or failed. It is not enough to reach
/// some peers, because nodes with the same outdated settings still reach each other.
fn works(status: &Status) -> bool {
    missed_peers(status) == 0
}

/// Whether the established peers are at least as many as the unreachable and failed peers together.
fn reaches_most(status: &Status) -> bool {
    status.established_peers().count() >= missed_peers(status)
}

fn missed_peers(status: &Status) -> usize {
    status
        .peers
        .values()
        .filter(|peer| matches!(peer.state, PeerState::Unreachable | PeerState::Failed))
        .count()
}

/// Discards the issuer's settings from `values`, and prints the command with which the operator can
/// adopt each one. Keeps `encryption`, which is in `values` only if it is stronger than this
/// host's.
fn decline_differences(values: &mut Table) {
    for (key, value) in values.iter().filter(|(key, _)| *key != ENCRYPTION) {
        let value = value.to_string().replace('\'', r"'\''");
        print_error(&format!(
            "warning: the token's issuer has a different {key}, but this host reaches most nodes and keeps its own: fix the issuer or, if its value is right, run `heddle config set --force {key} '{value}'`"
        ));
    }
    values.retain(|key, _| key == ENCRYPTION);
}

struct Repair<'a> {
    token: &'a Token,
    launcher: &'a Launcher<'a>,
    config: &'a Config,
    has_gossip_key: bool,
    /// Whether to keep this node's settings. True if the node reaches most peers, because the
    /// outdated settings may then be the issuer's.
    keeps_settings: bool,
}

impl Repair<'_> {
    /// Requests an admission from the issuer, and restarts the daemon with the admission's
    /// settings. Returns false if there was nothing to change.
    async fn run(&self, mut text: ConfigText) -> Result<bool> {
        let Self {
            token,
            launcher,
            config,
            has_gossip_key,
            keeps_settings,
        } = *self;
        let settings = launcher.settings;
        let state = installation_state(config);
        if state == InstallationState::Joining {
            return join_as_new(token, text, launcher, Some(config)).await;
        }
        let is_known = matches!(state, InstallationState::Joined(_));
        let keeps_networks = launcher.options.trusted_networks.is_empty();
        let host = Introduction {
            node_name: config.node_name.clone(),
            is_host_name: (state != InstallationState::Lost || text.has_generated_name())
                && is_host_name(&text, settings),
            has_suffix: text.has_generated_name(),
            node_key: match state {
                InstallationState::Joined(key) => Some(key),
                _ => None,
            },
            has_gossip_key,
            needs_tunnel: !is_known && keeps_networks && !tunnels::trust(config).is_trusting(),
        };
        let mut admission = request_admission(token, &host).await?;
        keep_encryption(config, &mut admission);
        accept_name(&host, &mut admission)?;
        let is_member = admission.admitted_as == Some(AdmittedAs::Member);
        let mut values = admission.settings.clone();
        if is_member {
            self.keep_differences(&mut values)?;
            if keeps_settings {
                decline_differences(&mut values);
            }
            if values.is_empty() {
                return Ok(false);
            }
            print(&format!(
                "taking the cluster's settings: {}",
                values.keys().join(", ")
            ))?;
        } else {
            // `heddle init` sets this key only on the first node, and this host is now joining as
            // an ordinary one.
            text.unset(AUTOMATIC_ELECTORS)?;
            // Keep this host's `prefer_ipv4`, which was chosen when it first joined.
            values.remove(PREFER_IPV4);
            text.set(&Table::try_from(settings)?)?;
            set_public_address(&mut text, launcher.options.public_address.as_ref())?;
        }
        text.set(&values)?;
        if !is_member {
            set_trusted_networks(&mut text, settings, launcher.options)?;
        }
        if host.is_host_name && !is_member {
            text.mark_name_as_generated();
        }
        let admitted = text.parse(host_addresses).map_err(Failure::configuration)?;
        if !is_member && !has_gossip_key && admitted.cluster_identity() != config.cluster_identity()
        {
            return Err(other_cluster(settings));
        }
        // Skip the WireGuard check for a member whose encryption doesn't change, so that it can be
        // repaired even if WireGuard is unavailable.
        let mut has_tunnels = false;
        if !is_member || values.contains_key(ENCRYPTION) {
            let need = inspect::uplink(&mut Handle::new()?, &admitted)
                .and_then(|uplink| check_tunnels(&admitted, &uplink, &admission));
            has_tunnels = need.map_err(Failure::configuration)?.is_some();
        }
        service::stop_daemon(settings, config).await?;
        // The daemon may have resumed its subnet meanwhile. A new installation would not get it.
        let has_returned = state == InstallationState::Lost
            && matches!(installation_state(config), InstallationState::Joined(_));
        if has_returned {
            return launcher.run(None, Role::Joining(1)).await.map(|_| true);
        }
        if !is_member {
            end_installation(config)?;
        }
        // The issuer has just answered, so there is at least one peer to wait for.
        let new = NewConfig { text, has_tunnels };
        launcher.run(Some(&new), Role::Joining(1)).await?;
        Ok(true)
    }

    /// Reduces the issuer's settings in `values` to those that an existing member needs to adopt.
    fn keep_differences(&self, values: &mut Table) -> Result<()> {
        let own = Table::try_from(self.config)?;
        values.retain(|key, value| match key {
            "keys" => !self.has_gossip_key,
            _ => !OWN_SETTINGS.contains(&key) && own.get(key) != Some(value),
        });
        Ok(())
    }
}

/// Whether the token belongs to a cluster that uses one of this node's gossip keys. Tries both the
/// keys in use and the keys in the configuration file.
fn has_key_of(token: &Token, config: &Config) -> bool {
    // If the stored state is damaged, go on without its keys. The join will replace that state.
    let applied = applied_keys(config).unwrap_or_default();
    // Also try the keys in the file. After a key rotation, they still match the token with which
    // this node joined.
    let keys = config.keys.iter().map(Secret::reveal);
    token.is_for_cluster_with(keys.chain(applied.iter().map(|key| key.reveal())))
}

fn other_cluster(settings: &Settings) -> Failure {
    Failure::new(format!(
        "cannot join: according to {}, this host is a node of another cluster: run `heddle leave` first",
        settings.config.display()
    ))
}
