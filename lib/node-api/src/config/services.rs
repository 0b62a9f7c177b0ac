//! Validates the keys for Services, and derives which of their addresses the node announces.

use ipnetwork::IpNetwork;

use super::validate::invalid;
use super::{Announce, Config};
use crate::Problem;

/// A smaller budget would reject even Kubernetes's own Services.
const MIN_BUDGET: usize = 1000;
/// Lookups are linear in the number of ranges.
const MAX_RANGES: usize = 256;
/// The kernel stores timeouts as 31-bit jiffies, at up to 1,000 jiffies per second.
const MAX_TIMEOUT_SECONDS: u32 = i32::MAX as u32 / 1000;

impl Config {
    /// The ranges of external Service addresses that the nodes announce over BGP.
    pub fn announced_ranges(&self) -> Vec<IpNetwork> {
        self.bgp_with_pools()
            .into_iter()
            .flat_map(|bgp| [bgp.services, bgp.external_ips])
            .flatten()
            .collect()
    }

    /// Whether the daemon translates or announces Service addresses.
    pub fn needs_endpoints(&self) -> bool {
        self.services
            || !self.announced_ranges().is_empty()
            || !self.pool_networks(Announce::Layer2).is_empty()
    }

    pub(super) fn validate_services(&self) -> Result<(), Problem> {
        self.validate_service_budgets()?;
        self.validate_service_ranges()?;
        self.validate_conntrack()
    }

    fn validate_service_budgets(&self) -> Result<(), Problem> {
        for (key, budget) in [
            (
                "max_service_elements_per_namespace",
                self.max_service_elements_per_namespace,
            ),
            ("max_service_elements", self.max_service_elements),
        ] {
            if budget < MIN_BUDGET {
                return Err(invalid(
                    key,
                    format!("{budget} is too small for any cluster"),
                    format!("use at least {MIN_BUDGET}"),
                ));
            }
        }
        Ok(())
    }

    fn validate_service_ranges(&self) -> Result<(), Problem> {
        for (key, count) in [
            ("external_ip_ranges", self.external_ip_ranges.len()),
            ("node_port_addresses", self.node_port_addresses.len()),
        ] {
            if count > MAX_RANGES {
                return Err(invalid(
                    key,
                    format!("it has {count} ranges"),
                    format!("use at most {MAX_RANGES}"),
                ));
            }
        }
        if let Some(range) = self
            .node_port_addresses
            .iter()
            .find(|range| range.network().is_loopback())
        {
            return Err(invalid(
                "node_port_addresses",
                format!("NodePorts cannot be served at the loopback addresses {range}"),
                "remove that range",
            ));
        }
        Ok(())
    }

    fn validate_conntrack(&self) -> Result<(), Problem> {
        let conntrack = self.conntrack.unwrap_or_default();
        let timeouts = [
            ("tcp_established_seconds", conntrack.tcp_established_seconds),
            ("tcp_close_wait_seconds", conntrack.tcp_close_wait_seconds),
            ("udp_seconds", conntrack.udp_seconds),
            ("udp_stream_seconds", conntrack.udp_stream_seconds),
        ];
        let check = |key: &str, value: u32, max: u32| {
            if value <= max {
                return Ok(());
            }
            let cause = format!("{value} is more than the kernel accepts");
            let remedy = format!("use at most {max}");
            Err(invalid(&format!("conntrack.{key}"), cause, remedy))
        };
        check("min", conntrack.min, i32::MAX as u32)?;
        for (key, seconds) in timeouts {
            check(key, seconds, MAX_TIMEOUT_SECONDS)?;
        }
        Ok(())
    }
}
