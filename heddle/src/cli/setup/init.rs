//! `heddle init`: the first node of a cluster.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Failure, Result, print};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, RouteFilter, sysctl};
use node_api::config::{Config, ConfigText, Encryption, MembershipKind, PublicAddress};
use node_api::names::PROTOCOL;
use node_api::overlap;
use overlay_daemon::commands::resolve_reach;
use overlay_daemon::inspect::{self, Vpn};
use toml::{Table, Value};

use super::draft::{
    AUTOMATIC_ELECTORS, DIRECT_ACCESS, Draft, PREFER_IPV4, check_options_match_file,
    check_ports_free,
};
use super::invitation::{conditions, invitation};
use super::private_token;
use super::readiness::Role;
use super::service::SetupOptions;
use super::summary::Summary;
use super::token::TokenLimits;
use crate::cli::Settings;
use crate::cli::install::Verbosity;

/// Second octets of the candidate ranges in 10.0.0.0/8. Avoids the defaults of podman (10.88) and
/// Kubernetes (10.96, 10.244).
const PRIVATE_RANGES: [u8; 11] = [32, 48, 64, 112, 128, 144, 160, 176, 192, 208, 224];
const PRIVATE_PREFIX: u8 = 12;
/// For hosts with a route to all of 10.0.0.0/8: a part of the shared address space (RFC 6598), and
/// the range for benchmarks (RFC 2544).
const OTHER_RANGES: [(Ipv4Addr, u8); 2] = [
    (Ipv4Addr::new(100, 96, 0, 0), 12),
    (Ipv4Addr::new(198, 18, 0, 0), 15),
];
/// Second 16-bit groups of the IPv6 candidates, fd00:32::/48 to fd00:ff::/48.
const IPV6_RANGES: RangeInclusive<u16> = 0x32..=0xff;
const IPV6_PREFIX: u8 = 48;
/// Routes with a shorter prefix count as default routes, including the two halves that VPNs use.
const MIN_ROUTE_PREFIX: u8 = 8;

#[derive(Debug, Args)]
#[command(after_help = "\
Installs any missing files, writes the configuration with a new secret, opens the ports in ufw or \
firewalld, starts the service, and waits until the node is ready. --node-name and --underlay are \
saved in the configuration. If the host is already in a cluster, its configuration is kept, so it \
is safe to run the command again.")]
pub struct Init {
    /// Address range for the containers on all nodes; at most one each for IPv4 and IPv6 [default:
    /// ranges that this host does not use]
    #[arg(long = "cidr", value_name = "CIDR", value_delimiter = ',')]
    cidrs: Vec<IpNetwork>,
    /// Encrypt all traffic between containers on different nodes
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
    pub async fn run(self, settings: &Settings) -> Result {
        let text = ConfigText::read(&settings.config).map_err(Failure::configuration)?;
        // If the file names a cluster, this host is a node already, and the command keeps the file.
        let new_text = if text.names_cluster() {
            let differing_option = self.differing_option(&settings.load()?);
            check_options_match_file(settings, &self.start, differing_option)?;
            None
        } else {
            Some(self.configure(text, settings).await?)
        };
        let (status, mut summary) = self
            .start
            .launch(settings, new_text.as_ref(), Role::First)
            .await?;
        let config = settings.load()?;
        let is_gossip = config.membership == MembershipKind::Gossip;
        if is_gossip {
            describe_cluster(&config, self.start.verbosity, &mut summary)?;
        }
        // A hidden host's token would be useless, since nobody can connect to it.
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
            let token = TokenLimits::default().create(&config).await?;
            print(&format!("\n{}", invitation(&token).trim_end()))?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// The configuration of a new cluster with this host as its only elector. The file is not
    /// written yet.
    async fn configure(&self, text: ConfigText, settings: &Settings) -> Result<ConfigText> {
        let mut values = self.cluster_values(&text);
        let has_ranges = !self.cidrs.is_empty() || text.has_own("cluster_cidrs");
        let draft = Draft::new(text, settings, &self.start)?;
        let mut electors = draft.endpoints.clone()?;
        // The first address identifies this host.
        electors.truncate(1);
        values.insert("electors".into(), string_array(&electors));
        if !has_ranges {
            choose_ranges(&draft, &mut values)?;
        }
        let uplink = draft.uplink(&values).map_err(Failure::configuration)?;
        if let Some(problem) = uplink.small_mtu {
            return Err(Failure::configuration(problem));
        }
        let (text, config) = draft.complete(&values).map_err(Failure::configuration)?;
        if let Some(value @ (PublicAddress::Auto | PublicAddress::Hidden)) = &config.public_address
        {
            return Err(Failure::configuration(format!(
                "--public-address is {value}, but the other hosts must be able to connect to the first one: use its IP address or DNS name"
            )));
        }
        check_ports_free(&config).await?;
        // This only checks that a name in `public_address` resolves. There is no earlier address to
        // prefer.
        resolve_reach(&config, None)
            .await
            .map_err(Failure::configuration)?;
        Ok(text)
    }

    /// The settings for a new cluster: the options, plus defaults for keys that `text` lacks or
    /// leaves at the example's value.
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

    /// The first option that contradicts an existing configuration, and would be ignored because
    /// the file is kept.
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

/// Adds what the operator should know before other hosts join.
fn describe_cluster(config: &Config, verbosity: Verbosity, summary: &mut Summary) -> Result<()> {
    // The daemon reports a missing uplink.
    let uplink = inspect::uplink(&mut Handle::new()?, config).ok();
    let vpn = config
        .underlay
        .as_deref()
        .filter(|_| uplink.as_ref().is_some_and(|uplink| uplink.is_vpn));
    summary.result.push(conditions(config, vpn));
    if config.public_address.is_none()
        && vpn.is_none()
        && let Some(uplink) = &uplink
    {
        let advice = private_token::advice(&uplink.endpoints, verbosity);
        summary.warnings.extend(advice);
    }
    Ok(())
}

fn string_array(values: &[impl ToString]) -> Value {
    values.iter().map(ToString::to_string).collect_vec().into()
}

/// Adds free ranges to `values`, leaving out IPv6 if the uplink's MTU is too small for it.
fn choose_ranges(draft: &Draft, values: &mut Table) -> Result<()> {
    let mut ranges = free_ranges()?;
    values.insert("cluster_cidrs".into(), string_array(&ranges));
    let uplink = draft.uplink(values).map_err(Failure::configuration)?;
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

/// Picks an IPv4 range, and an IPv6 range if the host has IPv6, that overlap neither a route in any
/// table nor an address that the host uses. Heddle's own routes (protocol `PROTOCOL`) are ignored.
pub fn free_ranges() -> Result<Vec<IpNetwork>> {
    let mut handle = Handle::new()?;
    let routes = handle.routes(RouteFilter::default())?;
    // Tailscale routes only its peers' addresses, but drops its whole range on other interfaces.
    let vpns = Vpn::all(&mut handle)?;
    let foreign = routes
        .iter()
        .filter(|route| route.protocol != Some(PROTOCOL));
    let neighbours = inspect::addresses_in_use().into_iter().map(IpNetwork::from);
    let (v4, v6) = first_free(
        &foreign
            .map(|route| route.dst)
            .chain(neighbours)
            .chain(vpns.iter().flat_map(Vpn::ranges))
            .collect_vec(),
    );
    let v4 = v4.ok_or_else(|| {
        Failure::new("this host has routes to all the usual private ranges: choose one for the containers with --cidr")
    })?;
    // A kernel without IPv6 lacks this sysctl.
    let has_ipv6 =
        sysctl::get("net/ipv6/conf/default/disable_ipv6").is_ok_and(|value| value == "0");
    let mut ranges = vec![v4];
    if has_ipv6 && let Some(v6) = v6 {
        ranges.push(v6);
    }
    Ok(ranges)
}

/// The first IPv4 candidate and the first IPv6 candidate that overlap none of the routes, default
/// routes aside.
fn first_free(routes: &[IpNetwork]) -> (Option<IpNetwork>, Option<IpNetwork>) {
    let is_free = |range: &IpNetwork| {
        !routes
            .iter()
            .any(|route| route.prefix() >= MIN_ROUTE_PREFIX && overlap(*range, *route))
    };
    let private = PRIVATE_RANGES.map(|byte| (Ipv4Addr::new(10, byte, 0, 0), PRIVATE_PREFIX));
    let free_ipv4 = private
        .into_iter()
        .chain(OTHER_RANGES)
        .map(|(ip, prefix)| base::with_prefix(ip.into(), prefix))
        .find(is_free);
    let free_ipv6 = IPV6_RANGES
        .map(|group| Ipv6Addr::new(0xfd00, group, 0, 0, 0, 0, 0, 0))
        .map(|ip| base::with_prefix(ip.into(), IPV6_PREFIX))
        .find(is_free);
    (free_ipv4, free_ipv6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_avoid_smaller_and_larger_routes_but_not_default_routes() {
        for (routes, expected) in [
            ("0.0.0.0/0 0.0.0.0/1 ::/0", "10.32.0.0/12 fd00:32::/48"),
            ("10.42.0.0/16 fd00:32::1/128", "10.48.0.0/12 fd00:33::/48"),
            ("10.0.0.0/8 fd00::/8", "100.96.0.0/12"),
            ("10.0.0.0/8 100.64.0.0/10 fd00::/8", "198.18.0.0/15"),
        ] {
            let routes = routes
                .split(' ')
                .map(|route| route.parse().unwrap())
                .collect_vec();
            let (v4, v6) = first_free(&routes);
            assert_eq!(v4.iter().chain(&v6).join(" "), expected);
        }
    }
}
