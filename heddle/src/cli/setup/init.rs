//! `heddle init`: the first node of a cluster.

use std::net::{Ipv4Addr, Ipv6Addr};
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
use overlay_daemon::inspect;
use toml::Table;

use super::draft::{AUTOMATIC_ELECTORS, Draft};
use super::invitation::{conditions, invitation};
use super::private_token;
use super::readiness::Role;
use super::service::Start;
use super::token::Limits;
use crate::cli::Settings;

/// The second bytes of the candidates in 10.0.0.0/8, without the defaults of podman (10.88) and of Kubernetes (10.96, 10.244).
const PRIVATE_RANGES: [u8; 11] = [32, 48, 64, 112, 128, 144, 160, 176, 192, 208, 224];
/// For hosts with a route to all of 10.0.0.0/8: a part of the shared address space (RFC 6598), and the range for benchmarks (RFC 2544).
const OTHER_RANGES: [(Ipv4Addr, u8); 2] = [
    (Ipv4Addr::new(100, 96, 0, 0), 12),
    (Ipv4Addr::new(198, 18, 0, 0), 15),
];
/// Shorter routes are default routes, also the two halves that VPNs use.
const MIN_ROUTE_PREFIX: u8 = 8;

#[derive(Debug, Args)]
#[command(after_help = "\
Installs what is missing, writes the configuration with a new key, opens the ports in ufw or firewalld, starts the service, and waits until the node is ready. --node-name \
and --underlay are written to the configuration. A configuration that names a cluster is not changed, so the command can be repeated.")]
pub struct Init {
    /// A range for the containers of all nodes, at most one of each address family [default: ranges to which this host has no route]
    #[arg(long = "cidr", value_name = "CIDR", value_delimiter = ',')]
    cidrs: Vec<IpNetwork>,
    /// Encrypt all packets between the containers of different nodes
    #[arg(long)]
    encrypt: bool,
    /// Pass multicast of containers to other nodes
    #[arg(long)]
    multicast: bool,
    #[command(flatten)]
    start: Start,
}

impl Init {
    pub async fn run(self, settings: &Settings) -> Result {
        let text = ConfigText::read(&settings.config).map_err(Failure::configuration)?;
        let new = if text.names_cluster() {
            self.expect_options(&settings.load()?, settings)?;
            None
        } else {
            Some(self.configure(text, settings).await?)
        };
        let status = self.start.run(settings, new.as_ref(), Role::First).await?;
        let config = settings.load()?;
        if config.membership == MembershipKind::Gossip {
            print(&conditions(&config))?;
            if config.public_address.is_none() {
                let endpoints = inspect::uplink(&mut Handle::new()?, &config)?.endpoints;
                if let Some(advice) = private_token::advice(&endpoints) {
                    print(&advice)?;
                }
            }
            print(&match status {
                None => "then: `heddle token create` prints the token for `heddle join` on the other nodes".into(),
                Some(_) => invitation(&Limits::default().create(&config).await?),
            })?;
        }
        Ok(ExitCode::SUCCESS)
    }

    async fn configure(&self, text: ConfigText, settings: &Settings) -> Result<ConfigText> {
        let mut values = Table::new();
        let texts =
            |cidrs: &[IpNetwork]| cidrs.iter().map(ToString::to_string).collect_vec().into();
        if !self.cidrs.is_empty() {
            values.insert("cluster_cidrs".into(), texts(&self.cidrs));
        } else if !text.has_own("cluster_cidrs") {
            values.insert("cluster_cidrs".into(), texts(&free_ranges()?));
        }
        for key in ["names", AUTOMATIC_ELECTORS] {
            if !text.has_own(key) {
                values.insert(key.into(), true.into());
            }
        }
        if self.encrypt {
            values.insert("encryption".into(), "required".into());
        }
        if self.multicast {
            values.insert("multicast".into(), true.into());
        }
        let draft = Draft::new(text, settings, &self.start)?;
        let elector = draft.endpoints.clone()?.into_iter().take(1);
        values.insert(
            "electors".into(),
            elector.map(|ip| ip.to_string()).collect_vec().into(),
        );
        let (text, config) = draft.complete(&values).map_err(Failure::configuration)?;
        if let Some(value @ (PublicAddress::Auto | PublicAddress::Hidden)) = &config.public_address
        {
            return Err(Failure::configuration(format!(
                "--public-address is {value}, but the other hosts have to dial the first one: write its address or name"
            )));
        }
        resolve_reach(&config, None)
            .await
            .map_err(Failure::configuration)?;
        Ok(text)
    }

    /// An option must not be ignored.
    fn expect_options(&self, config: &Config, settings: &Settings) -> Result<()> {
        let differences = [
            (
                "--cidr",
                self.cidrs
                    .iter()
                    .any(|cidr| !config.cluster_cidrs.contains(cidr)),
            ),
            (
                "--encrypt",
                self.encrypt && config.encryption != Encryption::Required,
            ),
            ("--multicast", self.multicast && !config.multicast),
        ];
        let option = differences
            .into_iter()
            .find(|(_, differs)| *differs)
            .map(|(option, _)| option);
        super::draft::expect_unchanged(settings, &self.start, option)
    }
}

/// An IPv4 range, and an IPv6 range if the host has IPv6, that overlap no route in any table.
fn free_ranges() -> Result<Vec<IpNetwork>> {
    let routes = Handle::new()?.routes(RouteFilter::default())?;
    let foreign = routes
        .iter()
        .filter(|route| route.protocol != Some(PROTOCOL));
    let (v4, v6) = first_free(&foreign.map(|route| route.dst).collect_vec());
    let v4 = v4.ok_or_else(|| {
        Failure::new("this host has routes to all usual private ranges: name one for the containers with --cidr")
    })?;
    let has_ipv6 =
        sysctl::get("net/ipv6/conf/default/disable_ipv6").is_ok_and(|value| value == "0");
    Ok([v4].into_iter().chain(v6.filter(|_| has_ipv6)).collect())
}

/// Of IPv4 and of IPv6.
fn first_free(routes: &[IpNetwork]) -> (Option<IpNetwork>, Option<IpNetwork>) {
    let is_free = |range: &IpNetwork| {
        !routes
            .iter()
            .any(|route| route.prefix() >= MIN_ROUTE_PREFIX && overlap(*range, *route))
    };
    let private = PRIVATE_RANGES.map(|byte| (Ipv4Addr::new(10, byte, 0, 0), 12));
    let mut v4 = private
        .into_iter()
        .chain(OTHER_RANGES)
        .filter_map(|(ip, prefix)| IpNetwork::new(ip.into(), prefix).ok());
    let mut v6 = (0x32..=0xff).filter_map(|group| {
        IpNetwork::new(Ipv6Addr::new(0xfd00, group, 0, 0, 0, 0, 0, 0).into(), 48).ok()
    });
    (v4.find(is_free), v6.find(is_free))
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
