//! `heddle init`: creates a cluster with this host as its first node.

mod invitation;
mod private_token;

use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Failure, Result, print};
use ipnetwork::IpNetwork;
use netlink::Handle;
use node_api::config::{Config, ConfigText, Encryption, MembershipKind, PublicAddress};
use node_api::tunnels::EncryptionMode;
use overlay_daemon::commands::resolve_reach;
use overlay_daemon::inspect;
use toml::Table;

use self::invitation::{conditions, invitation};
use crate::draft::{
    AUTOMATIC_ELECTORS, DIRECT_ACCESS, Draft, PREFER_IPV4, check_options_match_file,
    check_ports_free, string_array,
};
use crate::install::Documents;
use crate::launch::{Launcher, NewConfig, SetupOptions};
use crate::ranges::free_ranges;
use crate::readiness::Role;
use crate::settings::Settings;
use crate::summary::Summary;
use crate::verbosity::Verbosity;
use crate::{token, tunnels};

/// The lifetime of the join token that `heddle init` prints.
const TOKEN_SECONDS: u32 = 24 * 3600;

#[derive(Debug, Args)]
#[command(after_help = "\
Installs any missing files, writes the configuration with a new secret, opens the ports in ufw or \
firewalld, starts the service, and waits until the node is ready. --node-name, --underlay and \
--trusted-network are saved in the configuration. If the host is already in a cluster, its configuration is kept, so it \
is safe to run the command again.")]
pub struct Init {
    /// Address range for the containers on all nodes; at most one each for IPv4 and IPv6 [default:
    /// ranges that this host does not use]
    #[arg(long = "cidr", value_name = "CIDR", value_delimiter = ',')]
    cidrs: Vec<IpNetwork>,
    /// Encrypt all traffic between containers on different nodes, even within trusted networks
    #[arg(long)]
    encrypt: bool,
    /// Forward multicast from containers to other nodes
    #[arg(long)]
    multicast: bool,
    /// Let this network reach all container ports; it needs a route to the containers [default:
    /// none, so only published ports are open]
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    direct_access: Vec<IpNetwork>,
    /// Do not create a join token; `heddle token create` prints one when you need it
    #[arg(long)]
    no_token: bool,
    #[command(flatten)]
    start: SetupOptions,
}

impl Init {
    pub async fn run(self, settings: &Settings, documents: Documents) -> Result {
        let launcher = Launcher::new(&self.start, settings, documents).await?;
        let text = settings.read_text()?;
        // If the file names a cluster, this host is a node already, and the command keeps the file.
        let new = if text.names_cluster() {
            let differing_option = self.differing_option(&settings.load()?);
            check_options_match_file(settings, &self.start, differing_option)?;
            None
        } else {
            Some(self.configure(text, settings).await?)
        };
        let (status, mut summary) = launcher.launch(new.as_ref(), Role::First).await?;
        let config = settings.load()?;
        let is_gossip = config.membership == MembershipKind::Gossip;
        // Skip the advice on joining if this is a rerun with `--no-token`, since no host is about
        // to join.
        if is_gossip && (new.is_some() || !self.no_token) {
            describe_cluster(&config, self.start.verbosity, &mut summary)?;
        }
        // A token from a host that accepts no incoming connections would be useless.
        let is_hidden = config.public_address == Some(PublicAddress::Hidden);
        let can_invite = is_gossip && !is_hidden && !self.no_token;
        // Only a running daemon can create a token.
        if can_invite && status.is_none() {
            summary.next_steps.push(
                "then: run `heddle token create` to get a token for `heddle join` on other hosts"
                    .into(),
            );
        }
        summary.print()?;
        if can_invite && status.is_some() {
            let token = token::create(&config, TOKEN_SECONDS, None).await?;
            print(&format!("\n{}", invitation(&token).trim_end()))?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// The configuration of a new cluster with this host as its only elector. The file is not
    /// written yet.
    async fn configure(&self, text: ConfigText, settings: &Settings) -> Result<NewConfig> {
        let mut values = self.cluster_values(&text);
        let has_ranges = !self.cidrs.is_empty() || text.has_own("cluster_cidrs");
        let draft = Draft::new(text, settings, &self.start)?;
        let mut electors = draft.endpoints.clone()?;
        // This host is the only elector, and its first address is enough to identify it.
        electors.truncate(1);
        values.insert("electors".into(), string_array(&electors));
        if !has_ranges {
            choose_ranges(&draft, &mut values)?;
        }
        let (predicted, uplink) = draft.predict(&values).map_err(Failure::configuration)?;
        if let Some(value @ (PublicAddress::Auto | PublicAddress::Hidden)) =
            &predicted.public_address
        {
            return Err(Failure::configuration(format!(
                "--public-address is {value}, but the other hosts must be able to connect to the first one: use its IP address or DNS name"
            )));
        }
        let need = uplink.trust.tunnel_need([]);
        if let Some(cause) = need {
            tunnels::check_possible(&predicted, &uplink.trust, cause, tunnels::TRUST_BY_OPTION)
                .map_err(Failure::configuration)?;
        }
        if let Some(problem) = uplink.small_mtu {
            return Err(Failure::configuration(problem));
        }
        let (text, config) = draft.complete(&values).map_err(Failure::configuration)?;
        let mode = EncryptionMode::new(&config, need.is_some());
        check_ports_free(&config, mode).await?;
        // Check that a DNS name in `public_address` resolves. We discard the address, so we pass no
        // preferred one.
        resolve_reach(&config, None)
            .await
            .map_err(Failure::configuration)?;
        Ok(NewConfig {
            text,
            has_tunnels: mode.has_tunnels(),
        })
    }

    /// The settings for a new cluster, taken from the command-line options. Also adds the defaults
    /// of `heddle init` for keys that the operator has not set in `text`.
    fn cluster_values(&self, text: &ConfigText) -> Table {
        let mut values = Table::new();
        if !self.cidrs.is_empty() {
            values.insert("cluster_cidrs".into(), string_array(&self.cidrs));
        }
        for key in ["names", AUTOMATIC_ELECTORS, PREFER_IPV4] {
            if !text.has_own(key) {
                values.insert(key.into(), true.into());
            }
        }
        if !self.direct_access.is_empty() || !text.has_own(DIRECT_ACCESS) {
            values.insert(DIRECT_ACCESS.into(), string_array(&self.direct_access));
        }
        if self.encrypt {
            values.insert("encryption".into(), "required".into());
        }
        if self.multicast {
            values.insert("multicast".into(), true.into());
        }
        values
    }

    /// The first option that contradicts the existing configuration. A rerun keeps the
    /// configuration file, so such an option would have no effect.
    fn differing_option(&self, config: &Config) -> Option<&'static str> {
        if self
            .cidrs
            .iter()
            .any(|cidr| !config.cluster_cidrs.contains(cidr))
        {
            Some("--cidr")
        } else if self.encrypt && config.encryption != Encryption::Required {
            Some("--encrypt")
        } else if self.multicast && !config.multicast {
            Some("--multicast")
        } else if !self.direct_access.is_empty()
            && config.direct_access.as_ref() != Some(&self.direct_access)
        {
            Some("--direct-access")
        } else {
            None
        }
    }
}

/// Adds to `summary` what the operator should know before other hosts join.
fn describe_cluster(config: &Config, verbosity: Verbosity, summary: &mut Summary) -> Result<()> {
    // Ignore a missing uplink here. The daemon reports that problem itself.
    let uplink = inspect::uplink(&mut Handle::new()?, config).ok();
    let vpn = uplink
        .as_ref()
        .filter(|uplink| uplink.is_vpn && config.underlay.is_some())
        .map(|uplink| uplink.name.as_str());
    let is_exposed = uplink
        .as_ref()
        .is_some_and(|uplink| !uplink.trust.is_trusting());
    summary.result.push(conditions(config, vpn, is_exposed));
    if config.public_address.is_none()
        && vpn.is_none()
        && let Some(uplink) = &uplink
    {
        let advice = private_token::advice(&uplink.endpoints, verbosity);
        summary.warnings.extend(advice);
    }
    Ok(())
}

/// Adds free ranges to `values`, leaving out IPv6 if the uplink's MTU is too small for it.
fn choose_ranges(draft: &Draft, values: &mut Table) -> Result<()> {
    let mut ranges = free_ranges()?;
    values.insert("cluster_cidrs".into(), string_array(&ranges));
    let (_, uplink) = draft.predict(values).map_err(Failure::configuration)?;
    if uplink.small_mtu.is_none() {
        return Ok(());
    }
    ranges.retain(IpNetwork::is_ipv4);
    values.insert("cluster_cidrs".into(), string_array(&ranges));
    print(&format!(
        "the cluster is IPv4-only: the MTU of {} is too small for IPv6 in containers",
        uplink.name
    ))
}
