//! Builds the configuration for a host that is not in a cluster yet, and checks the configuration
//! before it is written.

use std::net::IpAddr;

use cli_common::output::{Failure, Result, print_error};
use itertools::Itertools;
use local_node::api::is_daemon_running;
use local_node::kernel::check_kernel_usable;
use netlink::Handle;
use node_api::Problem;
use node_api::config::{Config, ConfigText, EncryptionLevel, PublicAddress, SettingKey};
use node_api::host::identity::StoredIdentity;
use node_api::tunnels::EncryptionMode;
use node_host::host_addresses;
use overlay_daemon::commands::{CLUSTER_KEYS, VpnToIssuer};
use overlay_daemon::inspect::{self, Uplink};
use toml::{Table, Value};

use crate::launch::SetupOptions;
use crate::settings::Settings;
use crate::systemd::{has_unit, sets_variable};
use crate::tunnels::{ENCRYPTION, TRUSTED_NETWORKS};

pub const PUBLIC_ADDRESS: &str = "public_address";
pub const DIRECT_ACCESS: &str = "direct_access";
pub const AUTOMATIC_ELECTORS: &str = "automatic_electors";
pub const PREFER_IPV4: &str = "prefer_ipv4";

/// A configuration without `cluster_cidrs` cannot be parsed, so we use this range until the real
/// ones are known.
const PLACEHOLDER_CIDR: &str = "10.32.0.0/12";

/// A configuration that doesn't have the cluster's settings yet.
#[derive(Clone)]
pub struct Draft {
    text: ConfigText,
    /// The node name that the daemon will use.
    pub node_name: String,
    /// Whether the operator has set `underlay` or `public_address`.
    has_chosen_path: bool,
    /// Whether the operator has given `trusted_networks`. If so, the cluster's list is ignored.
    has_chosen_networks: bool,
    /// This host's underlay addresses. An error if the uplink cannot be determined without an
    /// elector's address.
    pub endpoints: std::result::Result<Vec<IpAddr>, Problem>,
}

impl Draft {
    /// Starts from the existing text, and adds a new gossip key and the command-line options. Fails
    /// if the host still has node state.
    pub fn new(mut text: ConfigText, settings: &Settings, start: &SetupOptions) -> Result<Self> {
        let local = host_settings(text.clone(), settings)?;
        check_no_node_state(&local, settings)?;
        // This generates the gossip key, and resets the electors to the example's placeholders.
        text.forget_cluster()?;
        text.set(&Table::try_from(settings)?)?;
        set_public_address(&mut text, start.public_address.as_ref())?;
        let has_chosen_networks = set_trusted_networks(&mut text, settings, start)?;
        let uplink = inspect::uplink(&mut Handle::new()?, &local);
        Ok(Self {
            has_chosen_path: local.underlay.is_some() || text.has_own(PUBLIC_ADDRESS),
            has_chosen_networks,
            text,
            endpoints: uplink.map(|uplink| uplink.endpoints),
            node_name: local.node_name,
        })
    }

    /// Sets `underlay` to the VPN if the cluster is reachable only over that VPN. Does nothing if
    /// the operator has set `underlay` or `public_address`. Returns a message for the operator, if
    /// any.
    pub fn consider_vpn(&mut self, vpn: &VpnToIssuer) -> Result<Option<String>> {
        if self.has_chosen_path {
            return Ok(None);
        }
        let name = &vpn.name;
        if !vpn.is_only_way {
            return Ok(Some(format!(
                "the token's issuer answers through the VPN {name}\nif this host has no other route to the cluster, it needs --underlay {name}"
            )));
        }
        self.text.set_detected_underlay(name)?;
        Ok(Some(format!(
            "this host reaches the cluster only over the VPN {name} (setting \"underlay\")"
        )))
    }

    /// The configuration and the uplink that the host would have with the cluster settings in
    /// `values`.
    pub fn predict(&self, values: &Table) -> std::result::Result<(Config, Uplink), Problem> {
        let config = self.text_with(values)?.parse(host_addresses)?;
        let uplink = inspect::uplink(&mut Handle::new()?, &config)?;
        Ok((config, uplink))
    }

    fn text_with(&self, values: &Table) -> std::result::Result<ConfigText, Problem> {
        let mut text = self.text.clone();
        let mut values = values.clone();
        if self.has_chosen_networks {
            values.remove(TRUSTED_NETWORKS);
        }
        // The level `Off` stands for the default, `encryption = "auto"`, so leave the key out.
        // Writing "off" would be misleading: traffic outside trusted networks is still encrypted.
        if EncryptionLevel::in_settings(&values) == Some(EncryptionLevel::Off) {
            values.remove(ENCRYPTION);
            text.unset(ENCRYPTION)?;
        }
        text.set(&values)?;
        Ok(text)
    }

    /// Adds the cluster settings in `values`, and returns the text and its parsed form. Fails if a
    /// daemon couldn't run with this configuration on this host.
    pub fn complete(&self, values: &Table) -> std::result::Result<(ConfigText, Config), Problem> {
        let mut values = values.clone();
        let (_, uplink) = self.predict(&values)?;
        // Containers on a host without IPv4 reach other machines only over IPv6, so they must not
        // prefer IPv4.
        if !uplink.endpoints.iter().any(IpAddr::is_ipv4) {
            values.remove(PREFER_IPV4);
        }
        let (config, uplink) = self.predict(&values)?;
        let foreign_routes = inspect::foreign_routes(&mut Handle::new()?, &config)?;
        config.validate_for_host(&uplink.endpoints, &foreign_routes)?;
        check_kernel_usable(&config)?;
        Ok((self.text_with(&values)?, config))
    }
}

/// Parses the host-specific settings, such as `node_name` and `underlay`, on a host that is not in
/// a cluster. The cluster-wide settings in the result are placeholders.
pub fn host_settings(mut text: ConfigText, settings: &Settings) -> Result<Config> {
    text.forget_cluster()?;
    let mut values = Table::try_from(settings)?;
    values.insert("cluster_cidrs".to_owned(), vec![PLACEHOLDER_CIDR].into());
    text.set(&values)?;
    // Leave out `public_address`: whether "none" is valid for it depends on cluster settings that
    // we don't know yet.
    text.unset(PUBLIC_ADDRESS)?;
    let mut local = text.parse(host_addresses).map_err(Failure::configuration)?;
    // The electors' addresses influence the choice of the uplink. The text has only the example's
    // placeholder electors, so drop them.
    local.electors.clear();
    Ok(local)
}

/// Sets `trusted_networks` in `text` from `--trusted-network`. Without that option, it copies
/// `HEDDLE_TRUSTED_NETWORKS` instead, but only if heddle.service will run the daemon and would not
/// inherit the variable. Returns whether the operator has given the option or the variable.
pub fn set_trusted_networks(
    text: &mut ConfigText,
    settings: &Settings,
    start: &SetupOptions,
) -> Result<bool> {
    let variable = SettingKey::new(TRUSTED_NETWORKS).overriding_variable();
    let networks = match (variable, start.trusted_networks.as_slice()) {
        (None, []) => return Ok(false),
        (Some(variable), []) if !has_unit(settings) || sets_variable(&variable) => return Ok(true),
        (Some(_), []) => {
            let local = host_settings(text.clone(), settings)?;
            local.trusted_networks.unwrap_or_default()
        }
        (variable, networks) => {
            if let Some(variable) = variable {
                print_error(&format!(
                    "warning: wherever {variable} is set, it overrides --trusted-network"
                ));
            }
            networks.to_vec()
        }
    };
    let list = (TRUSTED_NETWORKS.to_owned(), string_array(&networks));
    text.set(&Table::from_iter([list]))?;
    Ok(true)
}

pub fn string_array(values: &[impl ToString]) -> Value {
    values.iter().map(ToString::to_string).collect_vec().into()
}

/// Whether `init` or `join` may write this key.
pub fn is_written_by_setup(key: &str) -> bool {
    CLUSTER_KEYS.contains(&key)
        || [
            PUBLIC_ADDRESS,
            DIRECT_ACCESS,
            TRUSTED_NETWORKS,
            AUTOMATIC_ELECTORS,
            PREFER_IPV4,
        ]
        .contains(&key)
        || matches!(key, "node_name" | "underlay")
}

/// Fails if the state directory still holds a node's identity. Call this only if the configuration
/// names no cluster.
pub fn check_no_node_state(local: &Config, settings: &Settings) -> Result<()> {
    if StoredIdentity::load(&local.state_dir).is_some() {
        return Err(Failure::new(format!(
            "{} contains the state of a node, but {} does not define a cluster: restore this file, or run `heddle leave --force`",
            local.state_dir.display(),
            settings.config.display()
        )));
    }
    Ok(())
}

/// Fails if another program is using one of the daemon's ports. Otherwise, the daemon would bind
/// the port first at the next boot, and break that program.
pub async fn check_ports_free(
    config: &Config,
    mode: EncryptionMode,
) -> std::result::Result<(), Problem> {
    if is_daemon_running(config).await {
        return Ok(());
    }
    overlay_daemon::commands::check_ports(config, mode)
}

/// Sets `public_address`. If `address` is `None`, any existing value is kept.
pub fn set_public_address(
    text: &mut ConfigText,
    address: Option<&PublicAddress>,
) -> std::result::Result<(), Problem> {
    let mut values = Table::new();
    if let Some(address) = address {
        values.insert(PUBLIC_ADDRESS.to_owned(), address.to_string().into());
    }
    text.set(&values)
}

/// Fails if a command-line option differs from the configuration file of a host that is already a
/// node. This function compares only the options that `init` and `join` share. If one of the
/// caller's own options differs, the caller passes its name as `differing_option`.
pub fn check_options_match_file(
    settings: &Settings,
    start: &SetupOptions,
    differing_option: Option<&str>,
) -> Result<()> {
    // Pass an empty table, so that `in_file` has no command-line overrides.
    let in_file = Config::load(&settings.config, Table::new(), host_addresses)
        .map_err(Failure::configuration)?;
    let with_options = settings.load()?;
    let trusted_in_file = in_file.trusted_networks.iter().flatten().sorted();
    let option = if let Some(option) = differing_option {
        option
    } else if with_options.node_name != in_file.node_name {
        "--node-name"
    } else if with_options.underlay != in_file.underlay {
        "--underlay"
    } else if start.public_address.is_some() && start.public_address != in_file.public_address {
        "--public-address"
    } else if !start.trusted_networks.is_empty()
        && !start.trusted_networks.iter().sorted().eq(trusted_in_file)
    {
        "--trusted-network"
    } else {
        return Ok(());
    };
    Err(Failure::new(format!(
        "{option} differs from {}, and this host is already a node: change that file, or run `heddle leave` first",
        settings.config.display()
    )))
}
