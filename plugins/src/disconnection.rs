//! Cuts a running container off from a network that it leaves, before DEL returns.
//!
//! The daemon's rules allow a container to send to any of its networks from any of its addresses,
//! and only the daemon can rewrite those rules. So DEL waits for it. If it is stopped, DEL adds a
//! separate nftables table, which drops packets from the container's remaining interfaces to the
//! former network. The daemon deletes that table once it has updated its own rules.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use cni::network_residents::{self, HOSTS, NetworkResidents};
use cni::networks::{DEFAULT, Networks};
use cni::{Call, Result, daemon, identity};
use ipam::{LeaseDetails, NameStore};
use ipnetwork::IpNetwork;
use netlink::nft::{
    Concatenation, Element, Expr, Family, Hook, IpFamily, Key, KeyPart, Op, Table, Transaction,
    Type,
};
use serde_json::Value;

use crate::shared::error::{io_error, kernel};
use crate::shared::rules;

pub const TABLE: Table = Table::new(Family::Bridge, "heddle_disconnected");
const BASE_CHAIN: &str = "prerouting";
/// How long to wait for the daemon's response before treating it as stopped.
const PATIENCE: Duration = Duration::from_millis(200);

/// The destinations that a container may not reach after it leaves a network.
#[derive(Debug, PartialEq)]
struct LostAccess {
    lost: Vec<IpNetwork>,
    /// Addresses within `lost` that stay reachable.
    kept: BTreeSet<IpAddr>,
}

/// The socket of a running daemon, if a local container has interfaces in different networks. Without
/// a daemon, this blocks the container's access to the network that this DEL removes it from.
///
/// Call this before releasing the leases, because their removal is what prompts the daemon to
/// update its rules, and to delete the table.
pub(crate) fn prepare(call: &Call) -> Result<Option<&Path>> {
    let Some(socket) = call.conf.raw()["networkSocket"].as_str().map(Path::new) else {
        return Ok(None);
    };
    if !socket.with_file_name(network_residents::FILE).exists() {
        return Ok(None);
    }
    // Any response shows that the daemon is running.
    if daemon::post(socket, "/healthz", &Value::Null, PATIENCE).is_ok() {
        return Ok(Some(socket));
    }
    block_former_network(call, &socket.with_file_name("")).map(|()| None)
}

/// Does nothing if the container has no other attachments.
fn block_former_network(call: &Call, run_dir: &Path) -> Result<()> {
    let file = run_dir.join(network_residents::FILE);
    let residents =
        network_residents::read(run_dir).map_err(|error| io_error("read", &file, &error))?;
    let store = NameStore::new(&ipam::default_directory(&call.conf.name));
    let leases = store
        .read_all()
        .map_err(|error| io_error("read", store.directory(), &error))?;
    let is_deleted = |lease: &&LeaseDetails| lease.owner.0 == call.attachment;
    let Some(deleted) = leases.values().find(is_deleted) else {
        return Ok(());
    };
    let siblings = leases
        .values()
        .filter(|lease| lease.container == deleted.container && !is_deleted(lease));
    let ports: BTreeSet<String> = siblings
        .clone()
        .map(|lease| identity::host_link_name(&lease.owner.0))
        .collect();
    if ports.is_empty() {
        return Ok(());
    }
    let remaining: Networks = siblings.flat_map(|lease| lease.networks.iter()).collect();
    let access = LostAccess::new(&deleted.networks, &remaining, &residents, ranges(call));
    let chain = identity::host_link_name(&call.attachment);
    let block = |nft: &mut netlink::nft::Handle, transaction: &mut Transaction| {
        // The chain already exists if this DEL is a repeat.
        if nft.chain(TABLE, &chain)?.is_none() {
            access.add(transaction, &chain, &ports);
        }
        Ok(())
    };
    rules::open()?
        .commit_with_retry(TABLE, block)
        .map_err(kernel)
}

/// The cluster CIDRs, taken from the routes in the daemon's conflist. If the node's subnet is the
/// whole cluster CIDR, there is no such route, so the subnet is used.
fn ranges(call: &Call) -> Vec<IpNetwork> {
    let ipam = &call.conf.raw()["ipam"];
    let list = |key: &str| ipam[key].as_array().into_iter().flatten();
    let routed = list("routes").map(|route| &route["dst"]);
    let subnets = list("ranges").map(|set| &set[0]["subnet"]);
    let mut ranges: Vec<IpNetwork> = Vec::new();
    for text in routed.chain(subnets).filter_map(Value::as_str) {
        if let Ok(range) = text.parse::<IpNetwork>()
            && !ranges.iter().any(|known| known.contains(range.ip()))
        {
            ranges.push(range);
        }
    }
    ranges
}

impl LostAccess {
    fn new(
        left: &Networks,
        remaining: &Networks,
        residents: &NetworkResidents,
        cluster_cidrs: Vec<IpNetwork>,
    ) -> Self {
        let addresses = |networks: &Networks| -> BTreeSet<IpAddr> {
            let lists = networks.names().filter_map(|name| residents.get(name));
            lists.flatten().copied().collect()
        };
        let mut kept = addresses(remaining);
        let lost = if remaining.are_internal() {
            IpFamily::ALL
                .map(|family| base::with_prefix(family.unspecified(), 0))
                .into()
        } else if left.contains(DEFAULT) && !remaining.contains(DEFAULT) {
            // `residents` doesn't list the default network's residents, so block the whole cluster,
            // except for the nodes and the remaining networks.
            kept.extend(residents.get(HOSTS).into_iter().flatten());
            cluster_cidrs
        } else {
            addresses(left).into_iter().map(IpNetwork::from).collect()
        };
        Self { lost, kept }
    }

    /// Adds `chain`, which drops packets to the lost destinations, and sends the frames from
    /// `ports` through it.
    fn add(&self, transaction: &mut Transaction, chain: &str, ports: &BTreeSet<String>) {
        transaction.add_table();
        transaction.add_base_chain(BASE_CHAIN, Hook::BRIDGE_PREROUTING);
        let discovery = Expr::neighbour_discovery();
        let mut rules = Vec::from(discovery.map(|frames| frames.then(Expr::return_from_chain())));
        for family in IpFamily::ALL {
            let set = |kind| format!("{chain}-{kind}{}", family.choose(4, 6));
            let (kept_set, lost_set) = (set("kept"), set("lost"));
            let kept = self.kept.iter().filter(|ip| IpFamily::of(**ip) == family);
            let kept: Vec<Element> = kept.map(|ip| Key::from(*ip).into()).collect();
            transaction.add_set(&kept_set, Type::address(family));
            transaction.add_elements(&kept_set, &kept);
            let mut lost = self.lost.clone();
            lost.retain(|range| IpFamily::of(range.ip()) == family);
            transaction.add_network_set(&lost_set, family);
            transaction.add_networks(&lost_set, &lost);
            let destination = Concatenation::in_frame(family, &[KeyPart::Destination]);
            let is_lost = destination.in_set(&lost_set).but_not_in_set(&kept_set);
            rules.push(is_lost.then(Expr::drop_packet()));
        }
        transaction.add_chain_with_rules(chain, None, rules);
        for port in ports {
            let rule = Expr::input_interface(port, Op::Equal).then(Expr::jump(chain));
            transaction.add_rule(BASE_CHAIN, rule, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_loses_only_what_the_former_network_gave_it() {
        let residents: NetworkResidents = serde_json::from_str(
            r#"{"shop": ["10.32.0.2", "10.32.0.4"], "blog": ["10.32.0.3", "10.32.0.4"], "-hosts": ["10.32.0.1"]}"#,
        )
        .unwrap();
        let destinations = [1, 2, 3, 4, 9].map(|host| IpAddr::from([10, 32, 0, host]));
        for (left, remaining, expected) in [
            ("shop", "blog", "+-++++"),
            ("shop", "heddle", "+-+-++"),
            ("heddle", "blog", "+-++-+"),
            ("shop", "blog:internal", "--++--"),
        ] {
            let cluster = vec!["10.32.0.0/12".parse().unwrap()];
            let [left, remaining] = [left, remaining].map(|list| list.parse().unwrap());
            let access = LostAccess::new(&left, &remaining, &residents, cluster);
            let verdict = |address: IpAddr| {
                let is_lost = access.lost.iter().any(|range| range.contains(address));
                if is_lost && !access.kept.contains(&address) {
                    '-'
                } else {
                    '+'
                }
            };
            let all = destinations.into_iter().chain([[192, 0, 2, 1].into()]);
            let verdicts: String = all.map(verdict).collect();
            assert_eq!(verdicts, expected, "{left} of {remaining}");
        }
    }
}
